package main

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
)

func TestAVouchNamesAFailureDomain(t *testing.T) {
	h := newHome(t)
	node := h.addNodeRecord(testKey(7), crdt.Node{Name: "berlin"}).String()
	h.wantMessage("node vouch --failure-domain rack1", api.ExitUsage, "name a NODE")
	for _, step := range [][2]string{
		{"--failure-domain rack1", "rack1"},
		{"--domain rack2", "rack2"}, // the released spelling
	} {
		h.wantOutput("node vouch " + node + " --cpus 2 --memory 4G " + step[0])
		h.wantOutput("node vouch", step[1])
	}
}
