// The phases of reads: counts, lists, and gets.

package main

import (
	"io"
	"log"
	"math"
	"math/rand"
	"time"

	"../../tools/rig"
	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
)

// measureRead repeats a read for half a second, and reports the means. A server may refuse a large
// read, so an error is a result.
func measureRead(phase string, read func() error) {
	defer settle(afterReads)
	count, cpuBefore, start := 0.0, serverCPU(), time.Now()
	for ; time.Since(start) < time.Second/2; count++ {
		if err := read(); err != nil {
			reportError(phase, err)
			return
		}
	}
	report(phase, "ms", ms(time.Since(start))/count)
	report(phase, "cpu_ms", ms(serverCPU()-cpuBefore)/count)
}

// getAll reads the resource's prefix with one request.
func (r *resource) getAll(option clientv3.OpOption) error {
	response, err := r.get(r.prefix, clientv3.WithPrefix(), option)
	if err == nil && response.Count != int64(len(r.revisions)) {
		log.Fatalf("%s: count %d instead of %d", r.prefix, response.Count, len(r.revisions))
	}
	return err
}

func (r *resource) count() error { return r.getAll(clientv3.WithCountOnly()) }

// list reads all pages at the revision of the first one. A limit of 0 reads a single page.
func (r *resource) list(limit int64) error {
	toEnd := clientv3.WithRange(clientv3.GetPrefixRangeEnd(r.prefix))
	key, revision, left := r.prefix, int64(0), len(r.revisions)
	for {
		page, err := r.get(key, toEnd, clientv3.WithLimit(limit), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		if page.Count != int64(left) || page.More != (len(page.Kvs) < left) {
			log.Fatalf("%s: count %d, more %v, with %d of %d objects",
				key, page.Count, page.More, len(page.Kvs), left)
		}
		if left -= len(page.Kvs); left == 0 {
			return nil
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		key = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}

// A chunk is a response of RangeStream, which is newer than this client.
type chunk struct {
	Response *pb.RangeResponse `protobuf:"bytes,1,opt,name=range_response"`
}

func (c *chunk) Reset()         { *c = chunk{} }
func (c *chunk) String() string { return c.Response.String() }
func (*chunk) ProtoMessage()    {}

// listStream reads all objects with one RangeStream call, as kube-apiserver 1.37 does.
func (r *resource) listStream() error {
	ctx, cancel := limited()
	defer cancel()
	stream, err := r.client.ActiveConnection().NewStream(ctx, &grpc.StreamDesc{ServerStreams: true},
		"/etcdserverpb.KV/RangeStream", grpc.MaxCallRecvMsgSize(math.MaxInt32))
	if err != nil {
		return err
	}
	end := clientv3.GetPrefixRangeEnd(r.prefix)
	if err := stream.SendMsg(&pb.RangeRequest{Key: []byte(r.prefix), RangeEnd: []byte(end)}); err != nil && err != io.EOF {
		return err
	}
	must(stream.CloseSend())

	// Only the last chunk has the count.
	received, count := 0, int64(0)
	var next chunk
	for err = stream.RecvMsg(&next); err == nil; err = stream.RecvMsg(&next) {
		received, count = received+len(next.Response.Kvs), next.Response.Count
	}
	if err != io.EOF {
		return err
	}
	if received != len(r.revisions) || count != int64(received) {
		log.Fatalf("%s: count %d, with %d of %d objects", r.prefix, count, received, len(r.revisions))
	}
	return nil
}

// randomGets reads random objects for -seconds, with the given number of requests in flight.
func (r *resource) randomGets(phase string, inFlight int) {
	var times histogram
	cpuBefore, bytesBefore, start := serverCPU(), procNumber("io", "read_bytes"), time.Now()
	rig.Parallel(inFlight, func(int) {
		for sent := start; sent.Sub(start).Seconds() < *seconds; sent = time.Now() {
			i := rand.Intn(len(r.revisions))
			response, err := r.get(r.key(i))
			must(err)
			times.add(time.Since(sent))
			if len(response.Kvs) != 1 || response.Kvs[0].ModRevision != r.revisions[i] {
				log.Fatalf("%s: the reply lacks revision %d", r.key(i), r.revisions[i])
			}
		}
	})
	gets := times.take()
	report(phase, "gets_per_s", gets.count/time.Since(start).Seconds())
	report(phase, "cpu_us_per_get", us(serverCPU()-cpuBefore)/gets.count)
	report(phase, "disk_kib_per_get", (procNumber("io", "read_bytes")-bytesBefore)/1024/gets.count)
	gets.report(phase, "get")
}
