// The clocks of a node, which clock/shift.c reads from a file.

package main

import (
	"encoding/binary"
	"fmt"
	"os"
	"time"
)

func (n *node) clockFile() string { return fmt.Sprint("/run/clock", n.id) }

func (n *node) shiftClocks(wall, boot time.Duration) {
	// The server maps the file, so it must never be truncated.
	file, err := os.OpenFile(n.clockFile(), os.O_CREATE|os.O_WRONLY, 0o600)
	must(err)
	defer file.Close()
	must(binary.Write(file, binary.LittleEndian, []int64{int64(wall.Seconds()), int64(boot.Seconds())}))
}
