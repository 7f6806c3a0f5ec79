package rig

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"starling/tools/fault"
)

// supported are the faults that a [Machine] carries out. The package comment describes each.
var supported = []fault.Kind{fault.Cut, fault.Slow, fault.Lossy, fault.Ahead, fault.SlowDisk, fault.Full}

// A Fault is one thing that is wrong with a node, or with the link from it to a peer. Nodes are
// numbered from 1.
type Fault struct {
	Kind    fault.Kind    `json:"kind"`
	Node    int           `json:"node"`
	Peer    int           `json:"peer,omitzero"`    // the receiver, for a fault of the network
	By      time.Duration `json:"by,omitzero"`      // the amount, if the kind takes a duration
	Percent int           `json:"percent,omitzero"` // the amount, if the kind takes a percentage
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
	line := fmt.Sprintf("%s n%d", f.Kind, f.Node)
	if f.Kind.AffectsLinks() {
		line += fmt.Sprint(" n", f.Peer)
	}
	switch f.Kind.Spec().Amount {
	case fault.Duration:
		line += fmt.Sprint(" ", f.By)
	case fault.Percent:
		line += fmt.Sprint(" ", f.Percent)
	}
	return line
}

func parse(line string) (f Fault, err error) {
	kind, rest, _ := strings.Cut(line, " ")
	if kind == "clock" { // the name that the demo and "lab chaos --faults" use
		kind = string(fault.Ahead)
	}
	if f.Kind = fault.Kind(kind); !slices.Contains(supported, f.Kind) {
		return f, fmt.Errorf("want one of %v", supported)
	}
	format, fields, by := "n%d", []any{&f.Node}, "0"
	if f.Kind.AffectsLinks() {
		format, fields = format+" n%d", append(fields, &f.Peer)
	}
	switch f.Kind.Spec().Amount {
	case fault.Duration:
		format, fields = format+" %s", append(fields, &by)
	case fault.Percent:
		format, fields = format+" %d", append(fields, &f.Percent)
	}
	if _, err = fmt.Sscanf(rest, format, fields...); err == nil {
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
