// Helpers for errors, commands, and waiting.

package main

import (
	"fmt"
	"log"
	"os/exec"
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
