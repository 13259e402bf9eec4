//go:build e2e

package e2e

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/wg/wgtest"
)

// releasedFixture returns the archive with the files of useLastRelease, as a release has written them. That of
// 0381f0be lacks what useLaterFormats adds. That of lastRelease was made with:
//
//	go test -tags e2e ./cmd/internal/rig/e2e -run TestE2EReleasedData -args -record-release
func releasedFixture(commit string) string { return "testdata/released/" + commit + ".tar.gz" }

var recordRelease = flag.Bool("record-release", false, "let the programs of "+lastRelease+" write "+releasedFixture(lastRelease))

func runTar(t *testing.T, args ...string) {
	if out, err := exec.Command("tar", args...).CombinedOutput(); err != nil {
		t.Fatalf("tar: %v: %s", err, out)
	}
}

// restampCopies writes the inodes and times of the unpacked files where docs/reference/copies-format.md has them.
// Otherwise the node notices that its folder was copied, and gives up its votes.
func restampCopies(t *testing.T, data string) {
	stat := func(path string) disklog.Info {
		f, err := disklog.OS.Open(filepath.Join(data, path), false)
		must(t, err)
		info, err := f.Stat()
		must(t, errors.Join(err, f.Close()))
		return info
	}
	marker := stat("copies/marker").Identity
	must(t, os.WriteFile(data+"/copies/marker", binary.BigEndian.AppendUint64(nil, cmp.Or(uint64(marker.Born), marker.Inode)), 0o600))
	copies, err := os.ReadDir(data + "/vms/.copies")
	must(t, err)
	for _, c := range copies {
		path := data + "/vms/.copies/" + c.Name() + "/log/meta"
		slots, err := os.ReadFile(path)
		must(t, err)
		var meta map[string]json.RawMessage
		must(t, json.NewDecoder(bytes.NewReader(slots[8:])).Decode(&meta))
		root, volumes := stat("vms/.copies/"+c.Name()+"/root.raw"), stat("vms/.volumes/"+c.Name()+"/disk.raw")
		meta["identities"] = fmt.Appendf(nil, `[{"inode":%d,"born":%d},{"inode":%d,"born":%d}]`, root.Identity.Inode, root.Identity.Born, volumes.Identity.Inode, volumes.Identity.Born)
		if string(meta["modified"]) != "[0,0]" {
			meta["modified"] = fmt.Appendf(nil, "[%d,%d]", root.Modified, volumes.Modified)
		}
		text, err := json.Marshal(meta)
		must(t, err)
		for slot := range slices.Chunk(slots, len(slots)/2) {
			binary.BigEndian.PutUint32(slot[4:], uint32(copy(slot[8:], text)))
			binary.BigEndian.PutUint32(slot, crc32.Checksum(slot[4:8+len(text)], crc32.MakeTable(crc32.Castagnoli)))
		}
		must(t, os.WriteFile(path, slots, 0o600))
	}
}

// Today's programs open all that the releases wrote: copies and their records, checkpoints, both kinds of backups, the
// headers and marks of confidential disks, jobs' records, a chain and receipts. bac285a6 adds the records of releases, a
// project's backups, fences, sleep, a webhook, a cutoff and the guards of a spec.
func TestE2EReleasedData(t *testing.T) {
	t.Parallel()
	if *recordRelease {
		recordReleasedData(t)
	}
	for _, commit := range []string{"0381f0be", lastRelease} {
		t.Run(commit, func(t *testing.T) { openReleasedData(t, commit) })
	}
}

// webhookHost is not on loopback, because nodes call no such webhook. The nodes that know it therefore run in an empty
// network namespace.
const webhookHost = "10.94.0.1"

func recordReleasedData(t *testing.T) {
	s := emptyReleasedSwarm(t)
	s.ns, s.flags = wgtest.NewNamespace(t, "recorded"), []string{"--allow-egress", webhookHost + "/32"}
	s.useLastRelease()
	s.owner(s.bin, 0).must("notify", "add", "http://"+webhookHost+"/topic")
	for _, m := range s.nodes {
		m.terminate()
	}
	runTar(t, "--owner=0", "--group=0", "--sparse", "-czf", releasedFixture(lastRelease), "-C", s.dir, "n1/data", "n2/data", "n3/data", "home",
		"owner.key", "busy.key", "db.backup", "scheduled", "db.chain", "usage.json", "answers.json")
}

func openReleasedData(t *testing.T, commit string) {
	s := emptyReleasedSwarm(t)
	if commit == lastRelease {
		s.ns = wgtest.NewNamespace(t, "released")
	}
	runTar(t, "--touch", "-xzf", releasedFixture(commit), "-C", s.dir) // nodes delete some files by their age
	var peers []string                                                 // the nodes have new ports
	for _, name := range []string{"n1", "n2", "n3"} {
		restampCopies(t, s.file(name+"/data"))
		peers = append(peers, "--bootstrap", s.startNode(peers...).addr)
	}
	s.ticket = strings.TrimSpace(s.as(s.nodes[0]).must("net", "invite", "--role", "node,owner"))
	u := s.owner(s.today, 0)
	u.verifyFakeChain(s.file("db.chain"))
	u.wantOutput("usage --verify "+s.file("usage.json"), "db", "vault")
	u.awaitStandbys("db")
	u.must("secret", "sync", "vault") // no guest has its key any more
	s.checkInstances(u, "latest")
	if commit == lastRelease {
		u.wantOutput("notify ls", webhookHost)
		s.checkLaterFormats(u)
		s.checkLaterWaysBack(u)
	}

	holder := u.instance("db").Replicas[0].Node.String()
	standby := s.nodes[slices.IndexFunc(s.nodes, func(m *member) bool { return m.peer != holder })]
	u.must("manage", "move", "db", "--to", standby.peer, "--wait")
	u.wantGuest("db", "latest", "tulip")
	s.checkWaysBack(u)
}
