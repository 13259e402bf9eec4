package main

import (
	"io"
	"testing"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/internal/testing/doctest"
)

func TestDocumentedCommandsExist(t *testing.T) {
	doctest.ResolveAll(t, "../..", func() *cobra.Command { return newRoot(io.Discard, io.Discard) })
}

func TestReleasedCommandsAndFlagsExist(t *testing.T) {
	doctest.ResolveReleased(t, "testdata/released-commands.txt", newRoot(io.Discard, io.Discard))
}
