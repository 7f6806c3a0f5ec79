package main

import (
	"strings"
	"testing"

	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

func TestDoctorProductionChecklist(t *testing.T) {
	got := newCLI(t, fakeNodes(t)[0].URL).run("doctor", "--production")
	_, items, _ := strings.Cut(got.out, "Production checklist\n")
	clitest.Golden(t, "doctor-production.txt", items)
	if got.code != cli.ExitUnhealthy {
		t.Errorf("doctor --production returned %+v, want ExitUnhealthy", got)
	}
}
