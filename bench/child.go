package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"
)

// child is another process of this program, or of the one for etcd. Both sides exchange JSON
// values. A child ends when its input is closed, so none is left when this process dies.
type child struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	*json.Encoder
	*json.Decoder
}

// startChild starts a part of this program in a process of its own.
func startChild(part string, args ...string) (*child, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return startProgram(self, append([]string{"part", part}, args...)...)
}

// dialChild starts a part of this program that listens, and connects to it.
func dialChild(part string) (*child, net.Conn, error) {
	p, err := startChild(part)
	if err != nil {
		return nil, nil, err
	}
	var addr string
	if err := p.Decode(&addr); err != nil {
		return nil, nil, err
	}
	c, err := net.Dial("tcp", addr)
	return p, c, err
}

func startProgram(program string, args ...string) (*child, error) {
	return startCommand(exec.Command(program, args...))
}

func startCommand(cmd *exec.Cmd) (*child, error) {
	c := &child{cmd: cmd}
	c.cmd.Stderr = os.Stderr
	in, err := c.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := c.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	c.in, c.Encoder, c.Decoder = in, json.NewEncoder(in), json.NewDecoder(out)
	return c, c.cmd.Start()
}

// stop ends the child and waits for it.
func (c *child) stop() error {
	c.in.Close()
	if err := c.cmd.Wait(); err != nil {
		return fmt.Errorf("%s: %w", strings.Join(c.cmd.Args[1:], " "), err)
	}
	return nil
}

// ask sends a value to the child, and reads its answer into the other one.
func (c *child) ask(question, answer any) error {
	if err := c.Encode(question); err != nil {
		return err
	}
	return c.Decode(answer)
}

// exitWithParent ends this process when the parent closes its input or dies.
func exitWithParent() {
	io.Copy(io.Discard, os.Stdin)
	os.Exit(0)
}

// processorTime returns the processor time of this process and of its children.
func processorTime(children []*child) (sum time.Duration) {
	sum = usedBy(os.Getpid()).own
	for _, c := range children {
		sum += usedBy(c.cmd.Process.Pid).own
	}
	return sum
}
