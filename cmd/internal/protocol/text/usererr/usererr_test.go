package usererr

import (
	"errors"
	"fmt"
	"io/fs"
	"testing"
)

func TestErrorf(t *testing.T) {
	e := Errorf(3, "read %s: %w", "x", fs.ErrNotExist).Hint("try %d", 1).Hint("2%%")
	if e.Error() != "read x: file does not exist" || !errors.Is(e, fs.ErrNotExist) || e.Code != 3 {
		t.Errorf("got %q, code %d, is not-exist %v", e.Error(), e.Code, errors.Is(e, fs.ErrNotExist))
	}
	if got := fmt.Sprint(e.Hints); got != "[try 1 2%]" {
		t.Errorf("hints %s", got)
	}
	var target *Error
	if !errors.As(fmt.Errorf("ship: %w", e), &target) || target != e {
		t.Error("errors.As does not find a wrapped Error")
	}
}
