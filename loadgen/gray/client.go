// What the load needs from a client library.

package main

import (
	"encoding/base64"
	"math/rand"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const requestTimeout = 5 * time.Second

type client interface {
	put(key, value string) error
	get(key string) error
	// watch calls onEvent in the background for each change of the key.
	watch(key string, onEvent func())
	// keepAlive renews a lease in the background, and calls onLoss if the library gives up.
	keepAlive(id clientv3.LeaseID, onLoss func())
	// isBlocking reports whether the client can have only one put and one get in flight.
	isBlocking() bool
}

// randomValue returns text without repetitions that needs no quotes in a command.
func randomValue(size int) string {
	bytes := make([]byte, size)
	rand.Read(bytes)
	return base64.StdEncoding.EncodeToString(bytes)[:size]
}
