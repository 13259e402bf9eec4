package packaging

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// maxExposure is the unit's score with systemd 252, in tenths. Later versions weigh a little differently.
const maxExposure = "46"

func TestServiceStaysHardened(t *testing.T) {
	help, err := exec.Command("systemd-analyze", "--help").Output()
	if err != nil || !strings.Contains(string(help), "--threshold") {
		t.Skip("this test needs systemd-analyze 250 or later")
	}
	if out, err := exec.Command("systemd-analyze", "security", "--offline=true", "--threshold="+maxExposure, "./formd.service").CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// The hardened unit still allows VMs, the bridge, the mesh, an ingress, backups and a restart.
func TestServiceRunsANode(t *testing.T) {
	bin, base := os.Getenv("FORMATION_BIN"), os.Getenv("FORMATION_BASE")
	if os.Getenv("FORMATION_IMAGES") == "" || bin == "" || base == "" {
		t.Skip("no target runs this test; it needs root and systemd-nspawn: set FORMATION_IMAGES=1, FORMATION_BIN to the folder of formd, and FORMATION_BASE to base.car")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "./service.sh", bin, base)
	cmd.WaitDelay = 10 * time.Second
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
