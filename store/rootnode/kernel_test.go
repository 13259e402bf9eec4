package rootnode

import "testing"

func TestKernelsAreOrderedByTheirNumbers(t *testing.T) {
	rising := []string{"6.1.9-1", "6.1.158-1", "6.1.158-2", "6.12.9-1", "6.12.57-1", "6.12.57-1+deb13u1", "7.0-1"}
	for i, a := range rising {
		for j, b := range rising {
			if IsNewerKernel(a, b) != (i > j) {
				t.Errorf("%s against %s", a, b)
			}
		}
		if IsNewerKernel(a, "") || IsNewerKernel("", a) {
			t.Errorf("%s is ordered against an unknown version", a)
		}
	}
}

func TestAnUpgradedBaseStoresItsChangesUnderOneKey(t *testing.T) {
	with := func(version string) *Base {
		return &Base{KernelVersion: version, Packages: []string{"linux-image-test " + version + " amd64", "zsh 5 amd64"}, Modules: Entry{Kind: version}}
	}
	built := with("6.1")
	once := built.WithKernelOf(with("6.2"))
	twice := once.toWire().toBase().WithKernelOf(with("6.3"))
	wire := twice.toWire()
	if b := wire.toBase(); b.KernelVersion != "6.3" || b.KernelPackageVersion() != "6.3" || b.SameFiles(built) {
		t.Errorf("this version reads %+v", b)
	}
	if wire.Upgraded = nil; !wire.toBase().SameFiles(built) {
		t.Errorf("a version that ignores the key reads %+v", wire.toBase())
	}
}
