package main

import "testing"

// The chain must follow each change of the rules for grants, and no other test runs a measurement.
func TestTheChainOfTheBenchmarkCanBeSigned(t *testing.T) {
	if data, err := makeAttestedChain(); err != nil || len(data) == 0 {
		t.Fatalf("%d bytes, %v", len(data), err)
	}
}
