package lab

import (
	"path/filepath"
	"slices"

	"starling/tools/lab/rig"
)

// Rigged is the setting, for [Cluster.Env] or for one start, that has nodes run on the machine of
// package rig. [Cluster.Inject] affects no others.
const Rigged = "LAB=1"

func (c *Cluster) faultFile() string { return filepath.Join(filepath.Dir(c.Dir(1)), "faults") }

// Injected returns the faults that are in force.
func (c *Cluster) Injected() ([]rig.Fault, error) { return rig.Read(c.faultFile()) }

// Inject adds faults, which are in force when it returns. They outlast restarts of their nodes.
func (c *Cluster) Inject(faults ...rig.Fault) error {
	return c.ChangeFaults(func(all []rig.Fault) []rig.Fault { return append(all, faults...) })
}

// Lift undoes one call of [Cluster.Inject]: a fault that was injected twice has to be lifted twice.
func (c *Cluster) Lift(faults ...rig.Fault) error {
	return c.ChangeFaults(func(all []rig.Fault) []rig.Fault {
		for _, f := range faults {
			if i := slices.Index(all, f); i >= 0 {
				all = slices.Delete(all, i, i+1)
			}
		}
		return all
	})
}

// ChangeFaults replaces the faults that are in force, in one step.
func (c *Cluster) ChangeFaults(change func([]rig.Fault) []rig.Fault) error {
	c.injecting.Lock()
	defer c.injecting.Unlock()
	all, err := c.Injected()
	if err != nil {
		return err
	}
	return rig.Write(c.faultFile(), change(all))
}
