package main

import (
	"testing"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/internal/testing/doctest"
)

func TestDocumentedCommandsExist(t *testing.T) {
	doctest.ResolveAll(t, "../..", func() *cobra.Command { return newRootCommand(&app{}) })
}
