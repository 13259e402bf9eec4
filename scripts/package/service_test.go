package packaging

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testtier"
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

func needRootAndAll(t *testing.T) {
	testtier.NeedAll(t)
	if os.Geteuid() != 0 {
		t.Skip("make test-all runs this test as root")
	}
}

// The hardened unit still allows VMs, the bridge, the mesh, an ingress, backups and a restart.
func TestServiceRunsANode(t *testing.T) {
	needRootAndAll(t)
	bin, base := testtier.NeedPrepared(t, "FORMATION_BIN"), testtier.NeedPrepared(t, "FORMATION_BASE_CAR")
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "./service.sh", bin, base)
	cmd.WaitDelay = 10 * time.Second
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestUnitsAllowEveryDeviceThatTheHostsCodeNames(t *testing.T) {
	found, err := exec.Command("grep", "-rhoE", "--include=*.go", "--exclude=*_test.go", `"/dev/[a-z/-]+"`, "../../fogvm/vmhost/internal", "../../fogvm/vmhost/flowlog", "../../wg", "../../cmd/formd", "../../cmd/internal/node").Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, unit := range []string{"formd.service", "system-formation.slice"} {
		text, err := os.ReadFile(unit)
		if err != nil {
			t.Fatal(err)
		}
		for device := range strings.FieldsSeq(strings.ReplaceAll(string(found), `"`, "")) {
			if device != os.DevNull && !strings.Contains(string(text), "DeviceAllow="+device+" rw\n") {
				t.Errorf("%s does not allow %s", unit, device)
			}
		}
	}
}
