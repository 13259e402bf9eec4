package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// The data directory of a released formd (see testdata/released/make.sh) opens with the same
// identity and disks, and no guest reboots.
func TestReleasedVersionsData(t *testing.T) {
	t.Parallel()
	p := newProc(t, "--accept", "any") // as the fixture was made
	if out, err := exec.Command("tar", "-C", p.dir, "-xzf", "testdata/released/data.tar.gz").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	p.args[2] = filepath.Join(p.dir, "node")
	disks, err := filepath.Glob(filepath.Join(p.dir, "node", "vms", "*", "disk.raw"))
	if err != nil || len(disks) != 1 {
		t.Fatalf("%v, %v", disks, err)
	}
	defined := func() (vm struct {
		VM struct {
			Incarnation string `json:"incarnation"`
			Restart     uint64 `json:"restart"`
		} `json:"vm"`
	}) {
		t.Helper()
		b, err := os.ReadFile(filepath.Join(filepath.Dir(disks[0]), "vm.json"))
		if err == nil {
			err = json.Unmarshal(b, &vm)
		}
		if err != nil {
			t.Fatal(err)
		}
		return vm
	}
	before := defined()
	p.start()
	var i api.Instance
	testwait.UntilNil(t, 60*time.Second, "the instance is ready", func() error {
		list, err := p.local.Instances(t.Context(), nil)
		if err != nil {
			return err
		}
		if len(list) != 1 || list[0].Status != api.StatusSuccess {
			return fmt.Errorf("%+v", list)
		}
		i = list[0]
		return nil
	})
	if i.Name != "web" || i.Spec.Env["MODE"] != "released" || len(i.Replicas) != 1 || i.Replicas[0].Node != p.key {
		t.Errorf("the instance is %+v, the node %s", i, p.key)
	}
	packs, err := p.local.Packs(t.Context())
	if err != nil || len(packs) != 2 || !packs[0].Complete || !packs[1].Complete {
		t.Errorf("packs: %+v, %v", packs, err)
	}
	if after := defined(); after != before {
		t.Errorf("the guest was rebooted or got another disk: %+v, was %+v", after, before)
	}
	if b, err := exec.Command("head", "-c", "8", disks[0]).Output(); err != nil || string(b) != "precious" {
		t.Errorf("the guest's disk begins with %q, %v; want its earlier data", b, err)
	}
}
