package linear

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/anishathalye/porcupine"

	"starling/lab/oracle"
)

// A history of transactions is strictly serializable if it is linearizable as a history of one
// object that consists of all their keys. This file models a group of accounts as such an object.

const groupSize = 4

// A balance is the value of an account.
type balance struct {
	exists bool
	amount int64
}

type group [groupSize]balance

type partKind string

const (
	getPart    partKind = "get"
	addPart    partKind = "add"    // fails if a negative amount would make the balance negative
	createPart partKind = "create" // fails if the account exists
	deletePart partKind = "delete"
	checkPart  partKind = "check" // fails unless the account exists
	movePart   partKind = "move"  // to the account that amount names; fails unless the source exists
)

// A part is the operation of a transaction on one account.
type part struct {
	kind    partKind
	account int
	amount  int64
	// result, unless nil, is the balance that the response has reported.
	result *balance
	// hasFailed is true if a refusal has named the part.
	hasFailed bool
}

// A transaction is one call. Its times are as in a [call].
type transaction struct {
	group        int
	parts        []part
	began, ended int64
	outcome      outcome
	// isSingle is true for an ordinary request, and isDurable if its idempotency key must last.
	isSingle, isDurable bool
	// namesFailures is true if the refusal must have named exactly the parts that fail.
	namesFailures bool
}

func (t *transaction) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "#%d-%d group %d:", t.began, t.ended, t.group)
	for _, p := range t.parts {
		fmt.Fprintf(&b, " %s(%d, %d)", p.kind, p.account, p.amount)
		if p.result != nil {
			fmt.Fprintf(&b, "=%v", *p.result)
		}
		if p.hasFailed {
			b.WriteString("!")
		}
	}
	return b.String() + ": " + string(t.outcome)
}

// apply applies a part to g, and reports whether its condition holds.
func (g *group) apply(p part) bool {
	own := &g[p.account]
	before := *own

	switch p.kind {
	case addPart:
		*own = balance{true, before.amount + p.amount}
		return p.amount >= 0 || own.amount >= 0
	case createPart:
		*own = balance{true, p.amount}
		return !before.exists
	case deletePart:
		*own = balance{}
	case checkPart:
		return before.exists
	case movePart:
		g[p.amount], *own = before, balance{}
		return before.exists
	}
	return true
}

// step reports whether t can take place in the state g, and returns the next state.
func (g group) step(t *transaction) (bool, group) {
	next, succeeds, hasSameResults, hasSameFailures := g, true, true, true
	for _, p := range t.parts {
		holds := next.apply(p)
		succeeds = succeeds && holds
		hasSameResults = hasSameResults && (p.result == nil || *p.result == next[p.account])
		hasSameFailures = hasSameFailures && p.hasFailed != holds
	}

	switch {
	case t.outcome == done:
		return succeeds && hasSameResults, next
	case t.outcome == rejected:
		return !succeeds && (hasSameFailures || !t.namesFailures), g
	case succeeds:
		return true, next
	}
	return true, g
}

// Check verifies that the history of each group is strictly serializable. All calls must have
// ended.
func (h *Transactions) Check() (violations []oracle.Violation) {
	for _, group := range slices.Sorted(maps.Keys(h.byGroup)) {
		if rule := checkSerial(h.byGroup[group]); rule != "" {
			text := fmt.Sprintf("transactions of group %d", group)
			for _, t := range h.byGroup[group] {
				text += "\n  " + t.String()
			}
			violations = append(violations, oracle.Violation{Rule: rule, Text: text})
		}
	}
	return violations
}

func checkSerial(history []*transaction) oracle.Rule {
	ops := make([]porcupine.Operation, len(history))
	for i, t := range history {
		ops[i] = operation(t, t.began, t.ended, t.outcome)
	}
	return search(ops, maxSteps, group.step)
}
