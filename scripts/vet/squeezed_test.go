package main

import (
	"testing"

	"golang.org/x/tools/go/analysis/analysistest"
)

func TestSqueezed(t *testing.T) { analysistest.Run(t, analysistest.TestData(), squeezed, "squeezed") }
