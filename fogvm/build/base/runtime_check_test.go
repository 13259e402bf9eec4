package base

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func FuzzInitramfs(f *testing.F) {
	release := f.TempDir()
	if err := os.WriteFile(filepath.Join(release, "a.ko"), []byte("module"), 0o600); err != nil {
		f.Fatal(err)
	}
	modules, err := moduleRecords(release, []string{"a.ko"})
	var honest bytes.Buffer
	if err := errors.Join(err, encodeCPIO(&honest, agentRecords([]byte("agent"))), encodeCPIO(&honest, modules)); err != nil {
		f.Fatal(err)
	}
	if agent, ok := findAgent(honest.Bytes()); !ok || string(agent) != "agent" {
		f.Fatalf("an honest initramfs has the agent %q: %v", agent, ok)
	}
	f.Add(honest.Bytes())
	f.Add(bytes.Repeat(honest.Bytes(), 2))
	f.Fuzz(func(t *testing.T, data []byte) {
		if agent, ok := findAgent(data); ok && !bytes.Contains(data, agent) {
			t.Errorf("the agent %q is not in the initramfs", agent)
		}
	})
}
