// How the client reaches the servers.

package main

import (
	"crypto/tls"
	"strings"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/pkg/transport"
	"go.uber.org/zap"
)

func endpoints() []string { return strings.Split(*endpoint, ",") }

func clientConfig() clientv3.Config {
	// The default logger prints each retry, and its sampler has large tables for each client.
	quiet := zap.NewProductionConfig()
	quiet.Level.SetLevel(zap.ErrorLevel)
	quiet.Sampling = nil
	return clientv3.Config{Endpoints: endpoints(), TLS: clientTLS(), LogConfig: &quiet}
}

// clientTLS returns nil without -certs.
func clientTLS() *tls.Config {
	if *certs == "" {
		return nil
	}
	config, err := transport.TLSInfo{
		CertFile:      *certs + "/client.pem",
		KeyFile:       *certs + "/client.key",
		TrustedCAFile: *certs + "/ca.pem",
	}.ClientConfig()
	must(err)
	return config
}
