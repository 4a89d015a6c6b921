// The recovery of a server after SIGKILL.

package main

import (
	"syscall"
	"time"
)

const restartPhase = "restart_after_kill"

// restartAfterKill measures only a single member without TLS. It must be the last phase.
func restartAfterKill(phase string) {
	if len(processes) != 1 || *certs != "" {
		return
	}

	// Resumed watches would add to the server's work.
	endWatches()
	p := processes[0]
	p.stop(syscall.SIGKILL)

	start := time.Now()
	p.launch()
	p.awaitReady()
	report(phase, "ms", ms(time.Since(start)))
	report(phase, "cpu_ms", ms(serverCPU()))
}
