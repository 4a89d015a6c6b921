// The mode small: members with little memory hold much more data, through a day's operations.

package main

import (
	"context"
	"flag"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"../../tools/rig"
	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var (
	beachctl        = flag.String("beachctl", "beachctl", "small: the program for backups and changes of members")
	overloadClients = flag.Int("overload-clients", 200, "small: clients in the overload")
	overloadKiB     = flag.Int("overload-kib", 256, "small: size of their values")
)

func small() {
	all := newMembers()
	endPhase := func(phase string) {
		report(phase, "member_peak_heap_mib", float64(all.peakHeapKiB.Swap(0))/1024)
		report(phase, "disk_mib", diskMiB())
	}
	c := createCluster()
	endPhase("create")
	c.pods.saturate("update_pods", int(*updates*float64(*objects)))
	endPhase("update_pods")

	for _, operation := range []struct {
		phase string
		run   func()
	}{
		{"paged_list", func() { must(c.pods.list(500)) }},
		{"backup", backUp},
		{"snapshot", c.saveSnapshot},
		{"replacement", func() { replace(all, all.all[len(all.all)-1]) }},
	} {
		c.paced(operation.phase, func() {
			start := time.Now()
			operation.run()
			report(operation.phase, "ms", ms(time.Since(start)))
		})
		endPhase(operation.phase)
	}
	c.overload("overload")
	endPhase("overload")
}

// control runs beachctl against the cluster.
func control(words ...string) error {
	flags := []string{"--endpoints", strings.Join(endpoints, ","), "--timeout", "5min"}
	if *certs != "" {
		flags = append(flags, "--tls-ca", *certs+"/ca.pem",
			"--tls-cert", *certs+"/client.pem", "--tls-key", *certs+"/client.key")
	}
	command := exec.Command(*beachctl, append(flags, words...)...)
	command.Stderr = os.Stderr
	return command.Run()
}

func backUp() {
	file := filepath.Join(*dir, "backup")
	must(control("backup", file))
	must(os.Remove(file))
}

func (c cluster) saveSnapshot() {
	ctx, cancel := limited()
	defer cancel()
	file, err := c.pods.client.Snapshot(ctx)
	must(err)
	bytes, err := io.Copy(io.Discard, file)
	must(err)
	if bytes < int64(*objects)*objectBytes {
		log.Fatalf("the etcd backup has only %d bytes", bytes)
	}
}

// replace lets a member lose its disk, and returns when its successor is a voter.
func replace(all *members, m *member) {
	all.stop(m)
	must(os.RemoveAll(m.DataDir))
	for i, word := range m.command {
		if word == "--initial-cluster" {
			m.command = append(append(m.command[:i:i], "--join"), m.command[i+2:]...)
			break
		}
	}
	m.launch()

	// The leader must first notice that the old member is gone.
	for start := time.Now(); ; {
		time.Sleep(3 * time.Second)
		err := control("member", "replace", m.Name)
		if err == nil {
			break
		}
		if time.Since(start) > *patience {
			log.Fatal(err)
		}
	}
	m.awaitReady()
	m.markRunning()
}

// overload sends more large lists and writes than the members can serve. A client may wait, or get
// a refusal. Any other error ends the program.
func (c cluster) overload(phase string) {
	clients, value := *overloadClients, strings.Repeat("v", *overloadKiB<<10)
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Duration(*seconds*float64(time.Second)))
	defer cancel()
	served, refused := make([]float64, clients), make([]float64, clients)
	rig.Parallel(clients, func(i int) {
		client := connect()
		defer client.Close()
		for ctx.Err() == nil {
			var err error
			if i%2 == 0 {
				_, err = client.Put(ctx, "/overload/"+c.pods.key(i), value)
			} else {
				_, err = client.Get(ctx, c.pods.prefix, clientv3.WithPrefix(), clientv3.WithLimit(500))
			}
			switch {
			case err == nil:
				served[i]++
			case ctx.Err() != nil:
			case isRefusal(err):
				refused[i]++
				time.Sleep(100 * time.Millisecond)
			default:
				log.Fatal(err)
			}
		}
	})
	report(phase, "served", sum(served))
	report(phase, "refused", sum(refused))
	must(c.leases.list(500))
}

// isRefusal accepts the errors after which etcd's clients try again.
func isRefusal(err error) bool {
	code := status.Code(err)
	if known, isKnown := err.(rpctypes.EtcdError); isKnown {
		code = known.Code()
	}
	return code == codes.ResourceExhausted || code == codes.Unavailable
}

func sum(numbers []float64) (all float64) {
	for _, number := range numbers {
		all += number
	}
	return all
}
