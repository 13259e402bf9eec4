package guest

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// The root is mounted only when every disk on the bus is up, in any order.
func TestWaitForDisks(t *testing.T) {
	sys := t.TempDir()
	write := func(path, text string) {
		t.Helper()
		path = filepath.Join(sys, path)
		check(t, os.MkdirAll(filepath.Dir(path), 0o755))
		check(t, os.WriteFile(path, []byte(text+"\n"), 0o644))
	}
	for slot, device := range map[string]string{"80.0": "0x1042", "80.1": "0x1042", "80.2": "0x1001", "03.0": "0x1042", "02.0": "0x1041"} {
		write("bus/pci/devices/0000:00:"+slot+"/vendor", "0x1af4")
		write("bus/pci/devices/0000:00:"+slot+"/device", device)
	}
	write("bus/pci/devices/0000:00:1f.0/vendor", "0x8086")
	write("bus/pci/devices/0000:00:1f.0/device", "0x1042")
	for i, serial := range []string{guestwire.DiskSerial, guestwire.LayerSerial(0), guestwire.LayerSerial(2)} {
		write("block/vd"+string(rune('a'+i))+"/serial", serial)
		if found, err := waitForDisks(sys, 0, 0); err == nil {
			t.Errorf("waitForDisks returned %v before all disks were up", found)
		}
	}
	write("block/vdd/serial", guestwire.LayerSerial(1))
	found, err := waitForDisks(sys, 0, time.Second)
	if err != nil || len(found) != 4 || found[guestwire.LayerSerial(1)] != "/dev/vdd" {
		t.Errorf("%v, %v", found, err)
	}
}
