// Kubernetes' objects, and the requests with which kube-apiserver writes them.

package main

import (
	"fmt"
	"log"
	"math/rand"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const objectBytes, leaseBytes = 4096, 500

// A resource is all objects of one kind. It has its own connection, as in kube-apiserver.
type resource struct {
	prefix     string
	valueBytes int
	client     *clientv3.Client
	revisions  []int64 // The revision of each object, or 0. An object has one writer at a time.
	written    atomic.Int64
	watchers   []*watcher
}

func newResource(name string, count, valueBytes int) *resource {
	return &resource{
		prefix:     "/registry/" + name + "/",
		valueBytes: valueBytes,
		client:     connect(),
		revisions:  make([]int64, count),
	}
}

// through returns the same objects for a different client. Its writes do not count for watchers.
func (r *resource) through(client *clientv3.Client) *resource {
	return &resource{prefix: r.prefix, valueBytes: r.valueBytes, client: client, revisions: r.revisions}
}

func (r *resource) key(i int) string {
	hash := uint64(i+1) * 0x9e3779b97f4a7c15
	return fmt.Sprintf("%snamespace-%03d/object-%016x", r.prefix, hash>>32%100, hash)
}

func (r *resource) get(key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	ctx, cancel := limited()
	defer cancel()
	return r.client.Get(ctx, key, options...)
}

// storeRevision returns the current revision of the whole store.
func (r *resource) storeRevision() int64 {
	response, err := r.get("/registry/health")
	must(err)
	return response.Header.Revision
}

// newestRevision returns the revision of the last write. No write may be in flight.
func (r *resource) newestRevision() (newest int64) {
	for _, revision := range r.revisions {
		if revision > newest {
			newest = revision
		}
	}
	return newest
}

var (
	writeTimes   histogram
	failedWrites atomic.Int64
)

// put creates or updates an object. The latencies of the write and of its events count from start.
func (r *resource) put(i int, start time.Time) {
	ctx, cancel := limited()
	defer cancel()
	key := r.key(i)
	isUnchanged := clientv3.Compare(clientv3.ModRevision(key), "=", r.revisions[i])
	put := clientv3.OpPut(key, newValue(r.valueBytes, start))
	for isRetry := false; ; isRetry = true {
		txn := r.client.Txn(ctx).If(isUnchanged).Then(put)
		if r.revisions[i] != 0 || isRetry {
			txn = txn.Else(clientv3.OpGet(key))
		}
		response, err := txn.Commit()
		switch {
		case err != nil && ctx.Err() == nil:
			if failedWrites.Add(1) == 1 {
				log.Printf("the first failed write of this phase is retried: %v", err)
			}
			time.Sleep(100 * time.Millisecond)
			continue
		case err != nil:
			log.Fatalf("%s: %v, after %d failed writes", key, err, failedWrites.Load())
		case response.Succeeded:
			r.revisions[i] = response.Header.Revision
		case isRetry: // An earlier attempt was applied.
			r.revisions[i] = response.Responses[0].GetResponseRange().Kvs[0].ModRevision
		default:
			log.Fatalf("%s: the compare failed; the server must be empty at the start", key)
		}
		r.written.Add(1)
		writeTimes.add(time.Since(start))
		return
	}
}

// update changes a random object among those that belong to this worker.
func (r *resource) update(worker, workers int, start time.Time) {
	r.put(rand.Intn(len(r.revisions)/workers)*workers+worker, start)
}
