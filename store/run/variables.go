package run

import (
	"regexp"
	"strconv"
)

var imageVariable = regexp.MustCompile(`^[!-<>-~]{1,256}$`)

// IsImageVariable says whether a container image may have a variable of this name. Images
// use names that no shell accepts, such as "discovery.type".
func IsImageVariable(name string) bool { return imageVariable.MatchString(name) }

// VariablesSecret names part n, from 0, of an instance's bundled variables. An environment
// may have more variables than an instance has secrets, so they travel together: the values
// of all parts, joined in order, are "NAME=value" entries that each end in a zero byte.
func VariablesSecret(n int) string { return "formation.env." + strconv.Itoa(n) }
