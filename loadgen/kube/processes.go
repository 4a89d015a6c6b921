// The server's processes. They die with this program.

package main

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"

	"../../tools/rig"
)

// A process is one member, which can restart.
type process struct {
	*rig.Server
	command []string
	probe   string
	pid     atomic.Int64 // It is 0 while the member restarts.
}

var processes []*process

// startCluster returns when all members are ready. The command is the program with further flags.
func startCluster(command []string) {
	cluster := rig.NewCluster(*memberCount, *dir+"/", *logs+"/"+*serverKind)
	scheme := "http"
	if *certs != "" {
		scheme = "https"
	}

	cgroups := strings.Fields(*cgroupDirs)
	for i, s := range cluster {
		p := &process{Server: s, probe: rig.BeachdProbe}
		flags := cluster.BeachdFlags(s)
		if *serverKind == "etcd" {
			p.probe, flags = rig.EtcdProbe, cluster.EtcdFlags(s, scheme, scheme)
		}

		// The members take the cgroups in turn.
		if len(cgroups) > 0 {
			p.command = []string{"sh", "-c", `echo $$ > "$0/cgroup.procs" && exec "$@"`, cgroups[i%len(cgroups)]}
		}
		p.command = append(append(p.command, command...), flags...)
		must(os.WriteFile(s.LogFile, nil, 0o644))
		p.launch()
		processes = append(processes, p)
	}

	for _, p := range processes {
		p.awaitReady()
		p.markRunning()
	}
	endpoints = cluster.Endpoints()
}

func (p *process) launch() { must(p.Start(exec.Command(p.command[0], p.command[1:]...), nil)) }

func (p *process) awaitReady() { must(p.AwaitReady(p.probe, *patience)) }

// markRunning ends a restart.
func (p *process) markRunning() { p.pid.Store(int64(p.Pid())) }

// The number of times that a member was stopped.
var stopCount atomic.Int64

// stop returns when the process has ended.
func (p *process) stop(signal syscall.Signal) {
	p.pid.Store(0)
	stopCount.Add(1)
	p.Stop(signal)
}

func (p *process) isRestarting() bool { return p.pid.Load() == 0 }

// number returns the number after a name in one of the process's files in /proc, or 0 during a restart.
func (p *process) number(file, name string) float64 {
	pid := p.pid.Load()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	_, rest, isFound := strings.Cut(string(text), "\n"+name+":")
	if !isFound {
		if pid != 0 && p.pid.Load() == pid {
			log.Fatalf("member %s has ended: it has no %s (read error: %v)", p.Name, name, err)
		}
		return 0
	}
	number, err := strconv.ParseFloat(strings.Fields(rest)[0], 64)
	must(err)
	return number
}
