// Helpers for errors, commands, and waiting.

package main

import (
	"fmt"
	"log"
	"os/exec"
	"sync"
	"time"
)

const ms = time.Millisecond

func must(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func shell(format string, args ...any) {
	script := fmt.Sprintf(format, args...)
	if output, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		log.Fatalf("%s: %v: %s", script, err, output)
	}
}

// retry repeats a step until it succeeds, and ends the program if that takes too long.
func retry(what string, step func() error) {
	deadline := time.Now().Add(90 * time.Second)
	for err := step(); err != nil; err = step() {
		if time.Now().After(deadline) {
			log.Fatalf("cannot %s: %v", what, err)
		}
		time.Sleep(200 * ms)
	}
}

// A taskGroup runs functions concurrently.
type taskGroup struct{ sync.WaitGroup }

func (g *taskGroup) start(task func()) {
	g.Add(1)
	go func() {
		defer g.Done()
		task()
	}()
}

func inParallel(count int, work func(i int)) {
	var tasks taskGroup
	for i := 0; i < count; i++ {
		i := i
		tasks.start(func() { work(i) })
	}
	tasks.Wait()
}
