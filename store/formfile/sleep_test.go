package formfile_test

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/store/formfile"
)

func TestSleepIsRefusedForAGuestThatCannotSleep(t *testing.T) {
	for line, isRefused := range map[string]bool{"CONFIDENTIAL": true, "PARTITION fence": true, "PARTITION stop-minority": false} {
		_, err := formfile.Parse("Formfile", []byte("NAME a\nSLEEP 10m\n"+line))
		if (err != nil) != isRefused || isRefused && !strings.Contains(err.Error(), "cannot SLEEP") {
			t.Errorf("with %s: %v", line, err)
		}
	}
}
