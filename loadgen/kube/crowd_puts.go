// The small puts of a crowd. They run in a child process, because the garbage collector and the
// scheduler of the crowd's process would otherwise cause most of their latency.

package main

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"
)

const (
	smallPutsPerSecond = 100
	smallPutsMode      = "crowd-puts"
)

type smallPuts struct {
	process *exec.Cmd
	input   io.WriteCloser
}

func startSmallPuts() *smallPuts {
	flags := append([]string{}, os.Args[1:len(os.Args)-flag.NArg()]...)
	process := exec.Command(os.Args[0], append(append(flags, smallPutsMode), endpoints...)...)
	process.Stdout, process.Stderr = os.Stdout, os.Stderr
	input, err := process.StdinPipe()
	must(err)
	must(process.Start())
	return &smallPuts{process, input}
}

// setInCrowd reports whether a member is ready again, and the crowd is not yet served.
func (p *smallPuts) setInCrowd(isInCrowd bool) {
	_, err := fmt.Fprintln(p.input, isInCrowd)
	must(err)
}

// finish waits until the child has printed its figures.
func (p *smallPuts) finish() {
	must(p.input.Close())
	must(p.process.Wait())
}

// runSmallPuts is the child. Its client knows all members. Each put has its own key, so that it
// never waits for an earlier one.
func runSmallPuts() {
	var isInCrowd, isDone atomic.Bool
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			isInCrowd.Store(lines.Text() == "true")
		}
		isDone.Store(true)
	}()

	client := connect()
	var inCrowd, all histogram
	var inFlight sync.WaitGroup
	isOver := func(time.Time) bool { return isDone.Load() }
	pace(smallPutsPerSecond, 1, isOver, func(_ int, planned time.Time) {
		prefix := fmt.Sprintf("/registry/events/%d/", planned.UnixNano())
		r := &resource{prefix: prefix, valueBytes: leaseBytes, client: client, revisions: []int64{0}}
		counts := isInCrowd.Load()
		inFlight.Add(1)
		go func() {
			defer inFlight.Done()
			r.put(0, planned)
			all.add(time.Since(planned))
			if counts {
				inCrowd.add(time.Since(planned))
			}
		}()
	})
	inFlight.Wait()

	inCrowd.take().report("crowd", "put")
	report("crowd", "whole_run_put_p99_ms", all.take().p99)
	report("crowd", "failed_puts", float64(failedWrites.Load()))
}
