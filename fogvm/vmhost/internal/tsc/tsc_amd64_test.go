package tsc

import (
	"math"
	"testing"
)

func TestMeasurementsAgree(t *testing.T) {
	first, second := float64(KHz()), float64(KHz())
	if first < 1e5 || first > 1e7 || math.Abs(first/second-1) > 0.001 {
		t.Errorf("measured %.0f kHz and then %.0f kHz, want plausible values within a thousandth of each other", first, second)
	}
}
