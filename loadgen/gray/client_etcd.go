// etcd's Go client, which works with both servers.

package main

import (
	"context"
	"time"

	"../../tools/rig"
	"go.etcd.io/etcd/clientv3"
)

type etcdClient struct{ *clientv3.Client }

// dial returns a client that knows one node.
func dial(n *node) etcdClient {
	return etcdClient{rig.Connect([]string{n.ClientAddr}, *certs, rig.KubeKeepAlive, rig.Silent)}
}

func requestContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), requestTimeout)
}

func (c etcdClient) isBlocking() bool { return false }

func (c etcdClient) put(key, value string) error {
	ctx, cancel := requestContext()
	defer cancel()
	_, err := c.Put(ctx, key, value)
	return err
}

func (c etcdClient) get(key string) error {
	ctx, cancel := requestContext()
	defer cancel()
	_, err := c.Get(ctx, key)
	return err
}

// watch requires a leader, and resumes the watch whenever the server cancels it.
func (c etcdClient) watch(key string, onEvent func()) {
	ctx := clientv3.WithRequireLeader(context.Background())
	replies := c.Watch(ctx, key)
	go func() {
		var next int64
		for {
			for reply := range replies {
				for _, event := range reply.Events {
					next = event.Kv.ModRevision + 1
					onEvent()
				}
			}
			time.Sleep(100 * ms)
			replies = c.Watch(ctx, key, clientv3.WithRev(next))
		}
	}()
}

func (c etcdClient) keepAlive(id clientv3.LeaseID, onLoss func()) {
	renewals, err := c.KeepAlive(context.Background(), id)
	must(err)
	<-renewals
	go func() {
		for range renewals {
		}
		onLoss()
	}()
}

func (c etcdClient) grantLease(ttlSeconds int64) (id clientv3.LeaseID) {
	retry("grant a lease", func() error {
		ctx, cancel := requestContext()
		defer cancel()
		reply, err := c.Grant(ctx, ttlSeconds)
		if err == nil {
			id = reply.ID
		}
		return err
	})
	return id
}

func (c etcdClient) hasExpired(id clientv3.LeaseID) (expired bool) {
	retry("look up a lease", func() error {
		ctx, cancel := requestContext()
		defer cancel()
		reply, err := c.TimeToLive(ctx, id)
		expired = err == nil && reply.TTL < 0
		return err
	})
	return expired
}
