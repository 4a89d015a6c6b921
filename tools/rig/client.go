package rig

import (
	"log"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/pkg/transport"
	"go.uber.org/zap"
)

// Connect returns etcd's Go client, or ends the program. It uses mutual TLS if certs names a
// directory from scripts/certs.sh.
func Connect(endpoints []string, certs string, options ...func(*clientv3.Config)) *clientv3.Client {
	// The default logger prints each retry, and its sampler has large tables for each client.
	quiet := zap.NewProductionConfig()
	quiet.Level.SetLevel(zap.ErrorLevel)
	quiet.Sampling = nil
	config := clientv3.Config{Endpoints: endpoints, LogConfig: &quiet}
	for _, option := range options {
		option(&config)
	}

	var err error
	if certs != "" {
		files := transport.TLSInfo{CertFile: certs + "/client.pem", KeyFile: certs + "/client.key", TrustedCAFile: certs + "/ca.pem"}
		if config.TLS, err = files.ClientConfig(); err != nil {
			log.Fatal(err)
		}
	}
	client, err := clientv3.New(config)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

// KubeKeepAlive is the option for the keepalive settings of kube-apiserver.
func KubeKeepAlive(config *clientv3.Config) {
	config.DialKeepAliveTime, config.DialKeepAliveTimeout = 30*time.Second, 10*time.Second
}

// Silent is the option for a client that expects errors, and does not log them.
func Silent(config *clientv3.Config) { config.LogConfig.Level.SetLevel(zap.FatalLevel) }
