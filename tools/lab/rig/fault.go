package rig

import (
	"fmt"
	"os"
	"strings"
	"time"
)

// Kind is what a fault does; the package comment describes each.
type Kind string

// The kinds of faults.
const (
	Cut   Kind = "cut"
	Delay Kind = "delay"
	Loss  Kind = "loss"
	Clock Kind = "clock"
	Sync  Kind = "sync"
	Full  Kind = "full"
)

// A Fault is one thing that is wrong with a node, or with the link from it to a peer. Nodes are
// numbered from 1.
type Fault struct {
	Kind    Kind          `json:"kind"`
	Node    int           `json:"node"`
	Peer    int           `json:"peer,omitzero"`    // of Cut, Delay and Loss
	By      time.Duration `json:"by,omitzero"`      // of Delay, Clock and Sync
	Percent int           `json:"percent,omitzero"` // of Loss
}

// Between returns f for both directions of the links between a node and each of some others.
func (f Fault) Between(node int, others ...int) (faults []Fault) {
	for _, other := range others {
		if other != node {
			there, back := f, f
			there.Node, there.Peer, back.Node, back.Peer = node, other, other, node
			faults = append(faults, there, back)
		}
	}
	return faults
}

// String is the fault's line in the file.
func (f Fault) String() string {
	switch f.Kind {
	case Cut:
		return fmt.Sprintf("%s n%d n%d", f.Kind, f.Node, f.Peer)
	case Delay:
		return fmt.Sprintf("%s n%d n%d %v", f.Kind, f.Node, f.Peer, f.By)
	case Loss:
		return fmt.Sprintf("%s n%d n%d %d", f.Kind, f.Node, f.Peer, f.Percent)
	case Clock, Sync:
		return fmt.Sprintf("%s n%d %v", f.Kind, f.Node, f.By)
	default:
		return fmt.Sprintf("%s n%d", f.Kind, f.Node)
	}
}

func parse(line string) (f Fault, err error) {
	kind, rest, _ := strings.Cut(line, " ")
	by := "0"
	switch f.Kind = Kind(kind); f.Kind {
	case Cut:
		_, err = fmt.Sscanf(rest, "n%d n%d", &f.Node, &f.Peer)
	case Delay:
		_, err = fmt.Sscanf(rest, "n%d n%d %s", &f.Node, &f.Peer, &by)
	case Loss:
		_, err = fmt.Sscanf(rest, "n%d n%d %d", &f.Node, &f.Peer, &f.Percent)
	case Clock, Sync:
		_, err = fmt.Sscanf(rest, "n%d %s", &f.Node, &by)
	case Full:
		_, err = fmt.Sscanf(rest, "n%d", &f.Node)
	default:
		err = fmt.Errorf("want one of %v", []Kind{Cut, Delay, Loss, Clock, Sync, Full})
	}
	if err == nil {
		f.By, err = time.ParseDuration(by)
	}
	return f, err
}

// fresh is how long a node goes by what it has read. deploy/local/cluster.sh waits longer.
const fresh = 25 * time.Millisecond

// Read returns the faults in a file.
func Read(file string) (faults []Fault, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); line == "" {
			continue
		}
		f, err := parse(line)
		if err != nil {
			return nil, fmt.Errorf("%s: %q: %w", file, line, err)
		}
		faults = append(faults, f)
	}
	return faults, nil
}

// Write replaces the faults in a file, and returns when they are in force. Writers must take turns.
func Write(file string, faults []Fault) error {
	var text []byte
	for _, f := range faults {
		text = fmt.Appendln(text, f)
	}
	if err := os.WriteFile(file+".new", text, 0o600); err != nil {
		return err
	}
	defer time.Sleep(fresh)
	return os.Rename(file+".new", file)
}
