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
