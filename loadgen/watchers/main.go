// Command watchers measures how fast beachd and etcd deliver events to many watchers of one prefix, and their memory.
// scripts/bench/etcd-watchers.sh builds and runs it.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
)

const (
	watchers    = 1000
	connections = 10
	writers     = 16
	watchedPuts = 2000
	storedKeys  = 100000
	valueBytes  = 100
)

// The figures of one server in one round, in the order of figureNames.
type figures [3]float64

var figureNames = [...]string{"delivered events per second", "CPU time of the server per event, in ns", "peak memory, in MiB"}

func freeAddress() (string, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	defer listener.Close()
	return listener.Addr().String(), nil
}

// command starts a server with its default settings.
func command(program, dir, client, peer string) *exec.Cmd {
	if filepath.Base(program) != "etcd" {
		return exec.Command(program, "--data-dir", dir, "--listen", client, "--peer-listen", peer, "--http", "off")
	}
	client, peer = "http://"+client, "http://"+peer
	return exec.Command(program, "--data-dir", dir, "--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default="+peer)
}

// procNumber returns a field of a file in /proc. Field 0 is the first one after the marker.
func procNumber(pid int, file, marker string, field int) (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), marker)
	fields := strings.Fields(rest)
	if field >= len(fields) {
		return 0, fmt.Errorf("the server's %s has no %q", file, marker)
	}
	return strconv.ParseFloat(fields[field], 64)
}

func cpuNs(pid int) (float64, error) {
	user, err := procNumber(pid, "stat", ")", 11)
	if err != nil {
		return 0, err
	}
	system, err := procNumber(pid, "stat", ")", 12)
	return (user + system) * 1e7, err // A tick is 10 ms.
}

// inParallel runs work for 0 to count-1, and returns one of the errors.
func inParallel(count int, work func(int) error) error {
	errors := make(chan error, count)
	var running sync.WaitGroup
	for i := 0; i < count; i++ {
		running.Add(1)
		go func(i int) {
			defer running.Done()
			if err := work(i); err != nil {
				errors <- err
			}
		}(i)
	}
	running.Wait()
	close(errors)
	return <-errors
}

func putAll(ctx context.Context, conn *grpc.ClientConn, prefix string, puts int64, inFlight int) error {
	var next atomic.Int64
	return inParallel(inFlight, func(int) error {
		for n := next.Add(1); n <= puts; n = next.Add(1) {
			put := &pb.PutRequest{Key: []byte(fmt.Sprintf("%s%08d", prefix, n)), Value: make([]byte, valueBytes)}
			if _, err := pb.NewKVClient(conn).Put(ctx, put); err != nil {
				return err
			}
		}
		return nil
	})
}

func openWatch(ctx context.Context, conn *grpc.ClientConn) (pb.Watch_WatchClient, error) {
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	create := &pb.WatchCreateRequest{Key: []byte("watched/"), RangeEnd: []byte("watched0")}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
		return nil, err
	}
	_, err = stream.Recv()
	return stream, err
}

// receiveAll fails unless the watch gets an event for each put, in the order of their revisions.
func receiveAll(stream pb.Watch_WatchClient) error {
	var last int64
	for received := 0; received < watchedPuts; {
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		if response.Canceled {
			return fmt.Errorf("a watch was canceled: %v", response)
		}
		for _, event := range response.Events {
			if event.Kv.ModRevision <= last {
				return fmt.Errorf("revision %d follows %d", event.Kv.ModRevision, last)
			}
			last = event.Kv.ModRevision
			received++
		}
	}
	return nil
}

func measure(pid int, address string) (result figures, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	// The last connection is that of the writers.
	conns := make([]*grpc.ClientConn, connections+1)
	for i := range conns {
		if conns[i], err = grpc.DialContext(ctx, address, grpc.WithInsecure(), grpc.WithBlock()); err != nil {
			return result, err
		}
		defer conns[i].Close()
	}
	if err = putAll(ctx, conns[connections], "stored/", storedKeys, 256); err != nil {
		return result, err
	}
	streams := make([]pb.Watch_WatchClient, watchers)
	for i := range streams {
		if streams[i], err = openWatch(ctx, conns[i%connections]); err != nil {
			return result, err
		}
	}
	before, err := cpuNs(pid)
	if err != nil {
		return result, err
	}
	began := time.Now()
	err = inParallel(watchers+1, func(i int) error {
		if i == watchers {
			return putAll(ctx, conns[connections], "watched/", watchedPuts, writers)
		}
		return receiveAll(streams[i])
	})
	if err != nil {
		return result, err
	}
	seconds := time.Since(began).Seconds()
	after, err := cpuNs(pid)
	if err != nil {
		return result, err
	}
	peakKiB, err := procNumber(pid, "status", "VmHWM:", 0)
	const events = watchers * watchedPuts
	return figures{events / seconds, (after - before) / events, peakKiB / 1024}, err
}

// round measures a new server.
func round(program, parent string) (figures, error) {
	dir, err := os.MkdirTemp(parent, "data.")
	if err != nil {
		return figures{}, err
	}
	defer os.RemoveAll(dir)
	var addresses [2]string
	for i := range addresses {
		if addresses[i], err = freeAddress(); err != nil {
			return figures{}, err
		}
	}
	server := command(program, dir, addresses[0], addresses[1])
	if err := server.Start(); err != nil {
		return figures{}, err
	}
	defer server.Wait()
	defer server.Process.Kill()
	return measure(server.Process.Pid, addresses[0])
}

func median(values []float64) float64 {
	sort.Float64s(values)
	return values[len(values)/2]
}

func main() {
	beachd := flag.String("beachd", "target/release/beachd", "the program")
	dir := flag.String("dir", "target", "where the data directories are made")
	rounds := flag.Int("rounds", 5, "number of rounds")
	flag.Parse()
	if *rounds < 1 {
		log.Fatal("there must be at least one round")
	}
	programs := [2]string{*beachd, "etcd"}
	results := make([][2]figures, *rounds)
	for number := range results {
		for _, side := range []int{number % 2, 1 - number%2} {
			result, err := round(programs[side], *dir)
			if err != nil {
				log.Fatalf("%s: %v", programs[side], err)
			}
			results[number][side] = result
			fmt.Printf("round %d: %s: %.0f\n", number+1, filepath.Base(programs[side]), result)
		}
	}
	for at, name := range figureNames {
		var ours, theirs, ratios []float64
		for _, result := range results {
			ours, theirs = append(ours, result[0][at]), append(theirs, result[1][at])
			ratios = append(ratios, result[0][at]/result[1][at])
		}
		fmt.Printf("%s: beachd %.0f, etcd %.0f, ratio %.2f\n", name, median(ours), median(theirs), median(ratios))
	}
}
