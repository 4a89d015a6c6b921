// The mode large: reads of a database that need not fit into memory.

package main

import (
	"fmt"
	"sort"
	"time"

	"go.etcd.io/etcd/clientv3"
)

func large() {
	pods := newResource("pods", *objects, objectBytes)
	pods.load()
	settle(afterWrites)
	reportFootprint("after_create")
	pods.randomGets(fmt.Sprint("random_gets_", *workers), *workers)
	pods.randomGets("random_gets_alone", 1)
	measureRead("count_pods", pods.count)
	reportFootprint("after_reads")
	if selection(steps())[restartPhase] {
		restartAfterKill(restartPhase)
	}
}

// load writes the objects in the order of their keys, in large transactions. That is several times
// as fast as the creates of kube-apiserver.
func (r *resource) load() {
	const puts = 128
	keys, order := make([]string, len(r.revisions)), make([]int, len(r.revisions))
	for i := range keys {
		keys[i], order[i] = r.key(i), i
	}
	sort.Slice(order, func(a, b int) bool { return keys[order[a]] < keys[order[b]] })
	for len(order) > 0 {
		var ops []clientv3.Op
		for n := 0; n < puts && n < len(order); n++ {
			ops = append(ops, clientv3.OpPut(keys[order[n]], newValue(r.valueBytes, time.Now())))
		}
		ctx, cancel := limited()
		response, err := r.client.Txn(ctx).Then(ops...).Commit()
		cancel()
		must(err)
		for _, i := range order[:len(ops)] {
			r.revisions[i] = response.Header.Revision
		}
		order = order[len(ops):]
	}
}
