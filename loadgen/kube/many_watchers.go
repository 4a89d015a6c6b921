// The phase in which many watchers receive the same events.

package main

import (
	"context"
	"log"
	"time"

	"../../tools/rig"
	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

// manyWatchers measures the delivery of small puts to the watchers of one prefix.
func manyWatchers(phase string) {
	const streams, connections, writers, valueBytes = 1000, 10, 16, 100
	r := newResource("watched", *watchedPuts, valueBytes)
	defer r.client.Close()
	ctx, cancel := context.WithCancel(context.Background())
	clients := make([]*clientv3.Client, connections)
	for i := range clients {
		clients[i] = connect()
		defer clients[i].Close()
	}
	defer cancel()
	r.watchers = make([]*watcher, streams)
	rig.Parallel(streams, func(i int) {
		r.watchers[i] = &watcher{}
		go r.watchers[i].receive(ctx, openStream(ctx, clients[i%connections], r.prefix))
	})

	cpuBefore, start := serverCPU(), time.Now()
	fill(writers, r)
	r.drain()
	took, cpu, events := time.Since(start), serverCPU()-cpuBefore, eventTimes.take()
	report(phase, "events_per_s", events.count/took.Seconds())
	events.report(phase, "event")
	report(phase, "cpu_us_per_event", us(cpu)/events.count)
	report(phase, "failed_writes", float64(failedWrites.Swap(0)))
	writeTimes.take().report(phase, "write")
}

// openStream creates a watch with its own gRPC stream. clientv3 would share one among all watches.
func openStream(ctx context.Context, client *clientv3.Client, prefix string) pb.Watch_WatchClient {
	stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
	must(err)
	end := clientv3.GetPrefixRangeEnd(prefix)
	create := &pb.WatchCreateRequest{Key: []byte(prefix), RangeEnd: []byte(end)}
	request := &pb.WatchRequest_CreateRequest{CreateRequest: create}
	must(stream.Send(&pb.WatchRequest{RequestUnion: request}))
	_, err = stream.Recv()
	must(err)
	return stream
}

// receive accepts the events of a stream until ctx ends.
func (w *watcher) receive(ctx context.Context, stream pb.Watch_WatchClient) {
	for {
		response, err := stream.Recv()
		if ctx.Err() != nil {
			return
		}
		if err != nil || response.Canceled {
			log.Fatalf("a watch has ended: %v, %v", err, response)
		}
		for _, event := range response.Events {
			eventTimes.add(ageOf(event.Kv.Value))
			w.accept((*clientv3.Event)(event), false)
		}
	}
}
