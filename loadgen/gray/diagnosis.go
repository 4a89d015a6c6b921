// What an operator sees: the doctor's findings, the readiness probe, and the logs.

package main

import (
	"bytes"
	"encoding/json"
	"net/http"
	"os"
	"time"
)

type doctorReport struct {
	Findings []json.RawMessage `json:"findings"` // null if the doctor has failed
	Text     string            `json:"text"`
}

// runDoctor returns one survey of the cluster in both formats, or nil for etcd.
func runDoctor() *doctorReport {
	if isEtcd() {
		return nil
	}

	// The exit codes are ignored, because an urgent finding also sets them.
	const survey = "/run/survey.json"
	text, _ := beachctl(nodes[0], "doctor", "--save", survey).CombinedOutput()
	document, _ := beachctl(nodes[0], "doctor", "--from", survey, "--json").Output()

	report := &doctorReport{Text: string(text)}
	if err := json.Unmarshal(document, report); err != nil {
		report.Text += "invalid JSON: " + err.Error()
	}
	return report
}

// probeReadiness returns the status code of /readyz, or 0 if the node does not reply.
func (n *node) probeReadiness() int {
	prober := http.Client{Timeout: 2 * time.Second}
	reply, err := prober.Get("http://" + n.ProbeAddr + "/readyz")
	if err != nil {
		return 0
	}
	reply.Body.Close()
	return reply.StatusCode
}

// countSentAway returns how often the nodes have logged that they send their clients away.
func countSentAway() (count int) {
	for _, n := range nodes {
		text, err := os.ReadFile(n.LogFile)
		must(err)
		count += bytes.Count(text, []byte("health: sending clients away"))
	}
	return count
}
