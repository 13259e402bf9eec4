package ovmf

import (
	"bytes"
	"errors"
	"testing"

	"github.com/formthefog/formation/fogvm/confidential/ovmf/ovmftest"
)

func TestOnlyAHardenedImagePassesTheCheck(t *testing.T) {
	stock := ovmftest.Stock()
	hard, err := Harden(stock)
	if err != nil || len(hard) != len(stock) || Check(hard) != nil || Check(stock) == nil {
		t.Fatalf("Harden: %v; Check: %v, and before: %v", err, Check(hard), Check(stock))
	}
	if again, err := Harden(stock); err != nil || !bytes.Equal(again, hard) {
		t.Errorf("a second run differs: %v", err)
	}
	for _, d := range doors {
		f, _ := unpack(hard)
		copy(f.driver(d.file), bytes.ReplaceAll(f.driver(d.file), []byte(d.closed()), []byte(d.constant)))
		if open, err := f.pack(); err != nil || Check(open) == nil {
			t.Errorf("%s: not noticed (%v)", d.name, err)
		}
	}
}

func TestUnknownLayoutIsRefused(t *testing.T) {
	for name, image := range map[string][]byte{"nothing": nil, "zeros": make([]byte, 8192), "cut": ovmftest.Stock()[:200], "other paths": ovmftest.Unhardened("shim2")} {
		if _, err := Harden(image); !errors.Is(err, errLayout) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func FuzzFirmwareVolumes(f *testing.F) {
	f.Add(ovmftest.Stock())
	f.Fuzz(func(t *testing.T, image []byte) {
		_ = new(firmware).readDrivers(image) // must not panic
		if hard, err := Harden(image); err == nil && (len(hard) != len(image) || Check(hard) != nil) {
			t.Errorf("%d bytes became %d: %v", len(image), len(hard), Check(hard))
		}
	})
}
