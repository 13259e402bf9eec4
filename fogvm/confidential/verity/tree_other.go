//go:build !linux

package verity

import "errors"

func fillTree(string, string, uint64) ([]byte, error) {
	return nil, errors.New("only form on Linux can compute it")
}
