package invariant

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestRecordingKeepsTheFirstFailure(t *testing.T) {
	r := Record()
	Failf("this test reports violation %d on purpose", 1)
	Failf("this test reports violation %d on purpose", 2)
	Rare("example")

	failure, reached := r.Stop()
	if !strings.Contains(failure, "violation 1") {
		t.Errorf("the recorded failure is %q, want the first one", failure)
	}
	if reached["example"] != Enabled {
		t.Errorf("the reached branches are %v, although Enabled is %v", reached, Enabled)
	}
}

func TestFailureCannotBeRecovered(t *testing.T) {
	if os.Getenv("VIOLATE") != "" {
		defer func() { _ = recover() }()
		Failf("the vector has shrunk")
		return
	}

	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), "VIOLATE=1")

	out, err := child.CombinedOutput()
	_, hasFailed := errors.AsType[*exec.ExitError](err)
	if !hasFailed || !strings.Contains(string(out), "invariant violated: the vector has shrunk") {
		t.Errorf("the process returned %v, want a failure with the message; it wrote:\n%s", err, out)
	}
}
