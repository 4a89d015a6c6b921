// The values of the objects: random bytes, or JSON that compresses like a pod.

package main

import (
	_ "embed"
	"encoding/binary"
	"math/rand"
	"time"
)

// An invented pod. Each # stands for a random hexadecimal digit.
//
//go:embed pod.json
var podTemplate string

var (
	epoch = time.Now()
	stock = make([]byte, 4*mib) // Each value is a part of these bytes.
)

// fillStock prepares the values, so that both kinds cost the client the same time.
func fillStock() {
	rand.Read(stock)
	if !*isJSON {
		return
	}
	for i, random := range stock {
		if at := i % objectBytes; at < len(podTemplate) && podTemplate[at] != '#' {
			stock[i] = podTemplate[at]
		} else {
			stock[i] = "0123456789abcdef"[random%16]
		}
	}
}

// newValue returns the time start, followed by random bytes or by the beginning of a pod.
func newValue(size int, start time.Time) string {
	stamp := binary.BigEndian.AppendUint64(nil, uint64(start.Sub(epoch)))
	from := rand.Intn(len(stock) - size)
	if *isJSON {
		from -= from % objectBytes
	}
	return string(stamp) + string(stock[from:][:size-len(stamp)])
}

// ageOf returns the time since the start that newValue stored.
func ageOf(value []byte) time.Duration {
	return time.Since(epoch) - time.Duration(binary.BigEndian.Uint64(value))
}
