// The names of the scenarios.

package main

import (
	"log"
	"strings"
	"time"
)

// A hook lets this program interfere with the nodes. Hooks cost CPU time, so each scenario
// installs only the one that it needs.
type hook int

const (
	noHook hook = iota
	diskHook
	clockHook
	linkHook
	jumboLinkHook // Large packets keep this program from limiting the throughput.
)

type scenario struct {
	hook hook
	run  func() (figures any)
}

func allScenarios() []string {
	var names []string
	for _, f := range clusterFaults {
		names = append(names, f.name)
	}
	for _, f := range nodeFaults {
		names = append(names, "leader-"+f.name, "follower-"+f.name)
	}
	return append(names, "rtt-30ms", "rtt-150ms", "full-load")
}

func parseScenario(name string) scenario {
	if name == "full-load" {
		return scenario{noHook, func() any { return runFullLoad() }}
	}
	for _, f := range clusterFaults {
		if f.name == name {
			return scenario{f.hook, func() any { return runFault(f, "leader") }}
		}
	}

	prefix, rest, _ := strings.Cut(name, "-")
	switch prefix {
	case "rtt":
		if rtt, err := time.ParseDuration(rest); err == nil && rtt > 0 {
			return scenario{jumboLinkHook, func() any { return runRoundTrips(rtt) }}
		}
	case "leader", "follower":
		for _, f := range nodeFaults {
			if f.name == rest {
				return scenario{f.hook, func() any { return runFault(f, prefix) }}
			}
		}
	}
	log.Fatalf("%q is none of the scenarios %s", name, strings.Join(allScenarios(), " "))
	return scenario{}
}
