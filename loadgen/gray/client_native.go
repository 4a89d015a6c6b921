// BeachDB's Rust client, through long-running beachctl processes.

package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"strings"

	"go.etcd.io/etcd/clientv3"
	"golang.org/x/sys/unix"
)

// A nativeClient knows all nodes, and tries `first` before the others.
type nativeClient struct {
	first      *node
	puts, gets prompt
}

func usesNativeClient() bool { return *native && !isEtcd() }

func dialNative(first *node) nativeClient {
	return nativeClient{first, openPrompt(first), openPrompt(first)}
}

func (c nativeClient) isBlocking() bool            { return true }
func (c nativeClient) put(key, value string) error { return c.puts.run("put " + key + " " + value) }
func (c nativeClient) get(key string) error        { return c.gets.run("get " + key) }

func (c nativeClient) watch(key string, onEvent func()) {
	lines := startReading(loadCommand(c.first, "watch", key))
	go func() {
		for lines.Scan() {
			if strings.Contains(lines.Text(), "\tput\t") {
				onEvent()
			}
		}
	}()
}

func (c nativeClient) keepAlive(id clientv3.LeaseID, onLoss func()) {
	lines := startReading(loadCommand(c.first, "lease", "renew", fmt.Sprint(id), "--keep-alive"))
	if !lines.Scan() || !strings.HasPrefix(lines.Text(), "OK") {
		log.Fatalf("cannot renew a lease: %s", lines.Text())
	}
	go func() {
		for lines.Scan() {
		}
		onLoss()
	}()
}

func beachctl(first *node, args ...string) *exec.Cmd {
	flags := append(beachctlTLSFlags(), "--endpoints", strings.Join(endpoints(first), ","))
	return exec.Command(*programs+"/beachctl", append(flags, args...)...)
}

func loadCommand(first *node, args ...string) *exec.Cmd {
	return beachctl(first, append(args, "--timeout", requestTimeout.String())...)
}

// startReading starts a command, and returns the lines of its stdout and stderr.
func startReading(cmd *exec.Cmd) *bufio.Scanner {
	output, err := cmd.StdoutPipe()
	must(err)
	cmd.Stderr = cmd.Stdout
	cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true}
	must(cmd.Start())
	return bufio.NewScanner(output)
}

// A prompt is a beachctl that reads commands from a terminal. With a pipe, beachctl would exit at
// the first failure, and the library would lose what it has learned about the nodes.
type prompt struct {
	keyboard *os.File
	lines    *bufio.Scanner
}

func openPrompt(first *node) prompt {
	keyboard, terminal := openTerminal()
	defer terminal.Close()
	cmd := loadCommand(first, "--json")
	cmd.Stdin = terminal
	cmd.Env = []string{"TERM=dumb", "HOME=/run"}
	return prompt{keyboard, startReading(cmd)}
}

func (p prompt) run(command string) error {
	// The leading space keeps the command out of the history file.
	_, err := fmt.Fprintf(p.keyboard, " %s\n", command)
	must(err)

	for p.lines.Scan() {
		var reply struct{ Error *struct{ Code string } }
		line := strings.TrimPrefix(p.lines.Text(), "beachdb> ")
		if json.Unmarshal([]byte(line), &reply) != nil {
			continue // a greeting or a remark
		}
		if reply.Error != nil {
			return errors.New(reply.Error.Code)
		}
		return nil
	}
	return errors.New("beachctl has exited")
}

// openTerminal returns both ends of a pseudoterminal without echo.
func openTerminal() (keyboard, terminal *os.File) {
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	must(err)
	fd := int(keyboard.Fd())
	must(unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
	must(err)
	terminal, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must(err)

	settings, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	must(err)
	settings.Lflag &^= unix.ECHO
	must(unix.IoctlSetTermios(fd, unix.TCSETS, settings))
	return keyboard, terminal
}
