// The names of the scenarios.

package main

import (
	"log"
	"path"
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

func faultScenarios() []string {
	var names []string
	for _, f := range clusterFaults {
		names = append(names, f.name)
	}
	for _, f := range nodeFaults {
		names = append(names, "leader-"+f.name, "follower-"+f.name)
	}
	return names
}

func allScenarios() []string {
	return append(faultScenarios(), "rtt-30ms", "rtt-150ms", "full-load")
}

// selectScenarios returns each name once, because two runs of a scenario would share their logs.
func selectScenarios(patterns []string) (names []string) {
	if len(patterns) == 0 {
		return allScenarios()
	}
	isSelected := map[string]bool{}
	for _, pattern := range patterns {
		for _, name := range expand(pattern) {
			if !isSelected[name] {
				isSelected[name] = true
				names = append(names, name)
			}
		}
	}
	return names
}

func expand(pattern string) (names []string) {
	if pattern == "faults" {
		return faultScenarios()
	}
	for _, name := range allScenarios() {
		if matches, _ := path.Match(pattern, name); matches {
			names = append(names, name)
		}
	}
	// The list lacks some valid names, such as rtt-80ms.
	if names == nil {
		return []string{pattern}
	}
	return names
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
