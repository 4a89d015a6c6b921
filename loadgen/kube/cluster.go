// The contents of a Kubernetes cluster, and their maintenance.

package main

import "go.etcd.io/etcd/clientv3"

// A cluster has the resources of -objects objects and -nodes nodes, with their watchers.
type cluster struct{ pods, replicaSets, configMaps, leases *resource }

// createCluster fills the server, and reports the cost.
func createCluster() cluster {
	c := cluster{
		pods:        newResource("pods", *objects*7/10, objectBytes).watched(),
		replicaSets: newResource("replicasets", *objects*2/10, objectBytes).watched(),
		configMaps:  newResource("configmaps", *objects/10, objectBytes).watched(),
		leases:      newResource("leases", *nodes, leaseBytes).watched(),
	}
	create("create_leases", c.leases)
	create("create", c.configMaps, c.replicaSets, c.pods)
	return c
}

func (c cluster) compact(revision int64, options ...clientv3.CompactOption) error {
	ctx, cancel := limited()
	defer cancel()
	_, err := c.pods.client.Compact(ctx, revision, options...)
	return err
}

func (c cluster) defragment() error {
	ctx, cancel := limited()
	defer cancel()
	for _, member := range endpoints {
		if _, err := c.pods.client.Defragment(ctx, member); err != nil {
			return err
		}
	}
	return nil
}
