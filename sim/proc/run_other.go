//go:build !linux

package proc

import "context"

// Run returns ErrUnable on this system.
func Run(context.Context, Config) (*Result, error) { return nil, ErrUnable }
