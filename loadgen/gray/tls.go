// Mutual TLS for clients and peers. Without -certs, all these settings are empty.

package main

func usesTLS() bool { return *certs != "" }

func cert(name string) string { return *certs + "/" + name }

func ifTLS(flags ...string) []string {
	if !usesTLS() {
		return nil
	}
	return flags
}

func beachdTLSFlags() []string {
	return ifTLS(
		"--tls-cert", cert("server.pem"), "--tls-key", cert("server.key"), "--tls-client-ca", cert("ca.pem"),
		"--peer-tls-cert", cert("node.pem"), "--peer-tls-key", cert("node.key"), "--peer-tls-ca", cert("ca.pem"),
	)
}

func beachctlTLSFlags() []string {
	return ifTLS("--tls-ca", cert("ca.pem"), "--tls-cert", cert("client.pem"), "--tls-key", cert("client.key"))
}

func etcdTLSFlags() []string {
	return ifTLS(
		"--cert-file", cert("server.pem"), "--key-file", cert("server.key"),
		"--client-cert-auth", "--trusted-ca-file", cert("ca.pem"),
		"--peer-client-cert-auth", "--peer-trusted-ca-file", cert("ca.pem"),
		// etcd verifies the addresses of its peers, and only server.pem contains them.
		"--peer-cert-file", cert("server.pem"), "--peer-key-file", cert("server.key"),
		"--peer-client-cert-file", cert("node.pem"), "--peer-client-key-file", cert("node.key"),
		"--experimental-peer-skip-client-san-verification",
		// The gateway would use server.pem as a client certificate.
		"--enable-grpc-gateway=false",
	)
}
