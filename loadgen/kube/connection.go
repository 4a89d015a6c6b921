// How the client reaches the servers.

package main

import (
	"crypto/tls"
	"strings"

	"go.etcd.io/etcd/pkg/transport"
)

func endpoints() []string { return strings.Split(*endpoint, ",") }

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
