// Command gray measures what one sick node costs the clients of a BeachDB or etcd cluster. It runs
// one scenario and prints one line of JSON. scripts/bench/gray.sh builds it and explains the
// scenarios.
//
// The program is the first process of new PID, mount, and network namespaces. The kernel therefore
// removes all servers, disks, and links when it exits.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

var (
	server       = flag.String("server", "beachd", "beachd or etcd")
	programs     = flag.String("programs", "", "directory with beachd and beachctl")
	etcdProgram  = flag.String("etcd", "etcd", "etcd's program")
	clockLibrary = flag.String("clock-library", "", "shared library built from clock/shift.c")
	logDir       = flag.String("logs", "/run", "directory for the logs of the nodes")

	nodeCount = flag.Int("nodes", 3, "number of nodes")
	certs     = flag.String("certs", "", "use TLS, with this directory from scripts/certs.sh")
	native    = flag.Bool("native", false, "beachd's clients that know all nodes use the native library")
	seconds   = flag.Int("seconds", 60, "length of the fault or of the full load")
	list      = flag.Bool("list", false, "print those of the given scenarios, or of all, that apply to the server")
)

type result struct {
	Scenario string `json:"scenario"`
	Server   string `json:"server"`
	Nodes    int    `json:"nodes"`
	TLS      bool   `json:"tls"`
	Native   bool   `json:"native"`
	Seconds  int    `json:"seconds"`
	Figures  any    `json:"figures"`

	HarnessCPUMs  int64 `json:"harness_cpu_ms"`
	HarnessRSSMiB int64 `json:"harness_rss_mib"`
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("gray: ")
	flag.Parse()
	if *list {
		listScenarios(flag.Args())
		return
	}
	if os.Getpid() != 1 {
		log.Fatal("run scripts/bench/gray.sh, which creates the namespaces")
	}

	s := parseScenario(flag.Arg(0))
	rand.Seed(time.Now().UnixNano())
	// A busy machine shares its time by session, so the clients and each node get their own.
	_, err := unix.Setsid()
	must(err)
	// One thread uses the least CPU time, but the disk hook blocks threads in system calls.
	if s.hook != diskHook {
		runtime.GOMAXPROCS(1)
	}

	startCluster(s.hook)
	figures := s.run()

	var usage unix.Rusage
	must(unix.Getrusage(unix.RUSAGE_SELF, &usage))
	must(json.NewEncoder(os.Stdout).Encode(result{
		Scenario:      flag.Arg(0),
		Server:        *server,
		Nodes:         *nodeCount,
		TLS:           usesTLS(),
		Native:        *native,
		Seconds:       *seconds,
		Figures:       figures,
		HarnessCPUMs:  (usage.Utime.Nano() + usage.Stime.Nano()) / 1e6,
		HarnessRSSMiB: usage.Maxrss >> 10,
	}))
}

func isEtcd() bool { return *server == "etcd" }

func listScenarios(patterns []string) {
	for _, name := range selectScenarios(patterns) {
		// Go reads the clocks without the C library, so the clock hook has no effect on etcd.
		if parseScenario(name).hook != clockHook || !isEtcd() {
			fmt.Println(name)
		}
	}
}
