//go:build linux && !amd64

package gate

import "errors"

func cutPower() error { return errors.New("confidential guests run only on amd64") }
