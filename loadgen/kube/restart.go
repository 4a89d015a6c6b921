// The mode restart: the recovery of a server that was killed and has just been launched again.

package main

import (
	"log"
	"net/http"
	"time"
)

const restartPhase = "restart_after_kill"

func restart() {
	start := time.Unix(0, *launched)
	for !isHealthy() {
		if time.Since(start) > *patience {
			log.Fatalf("the server is not healthy after %v", *patience)
		}
		time.Sleep(5 * time.Millisecond)
	}
	report(restartPhase, "ms", ms(time.Since(start)))
	report(restartPhase, "cpu_ms", ms(serverCPU()))
}

func isHealthy() bool {
	client := http.Client{Timeout: *patience}
	response, err := client.Get("http://" + *endpoint + "/health")
	if err != nil {
		return false
	}
	response.Body.Close()
	return response.StatusCode == http.StatusOK
}
