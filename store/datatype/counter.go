package datatype

import "fmt"

// counter implements [Type] for mode [Counter]. A counter is stored like a map whose root is a
// counter instead of an object.
type counter struct{ mapType }

func (counter) Check([]byte) error {
	return fmt.Errorf("%w: a counter takes increments, and deletes that reset it", ErrModeMismatch)
}

func (c counter) Plan(m Mutation) (Plan, error) {
	plan := planEdit(m)

	switch m.Op.(type) {
	case *Add:
		plan.Read, plan.ObservedRemove = ReadAtMostW, false
		return plan, nil
	case *Delete:
		return plan, nil
	case *Put:
		return Plan{}, c.Check(nil)
	}

	return Plan{}, unsupported(m.Op)
}
