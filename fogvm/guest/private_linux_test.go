package guest

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

func TestPrivateFilesArePlacedOnce(t *testing.T) {
	const id = "0123456789abcdef"
	var b bytes.Buffer
	zipped := gzip.NewWriter(&b)
	w := tar.NewWriter(zipped)
	for _, name := range []string{"etc/app/.env", "etc/edited.key"} {
		check(t, w.WriteHeader(&tar.Header{Name: name, Mode: 0o640, Size: 5, Uid: os.Getuid(), Gid: os.Getgid()}))
		_, err := w.Write([]byte("tulip"))
		check(t, err)
	}
	check(t, errors.Join(w.WriteHeader(&tar.Header{Name: "etc/link", Typeflag: tar.TypeLink, Linkname: "etc/app/.env"}), w.Close(), zipped.Close()))
	parts := []guestwire.Secret{{Name: run.PrivateSecret(id, 0), Value: b.Bytes()[:b.Len()-3]}, {Name: run.PrivateSecret(id, 1), Value: b.Bytes()[b.Len()-3:]}}
	disk := t.TempDir()
	root := filepath.Join(disk, changedFiles)
	putFile(t, "newer", root, "etc/edited.key")
	env := filepath.Join(root, "etc/app/.env")

	p := &privateFiles{root: root, disk: disk}
	check(t, errors.Join(p.receive(parts[:1]), p.expect(id)))
	if _, err := os.Stat(env); err == nil || !p.areMissing() {
		t.Fatal("an incomplete archive was used, or is not reported")
	}
	check(t, p.receive(parts))
	hasText(t, "tulip", root, "etc/link")
	hasText(t, "newer", root, "etc/edited.key")
	if info, err := os.Stat(env); err != nil || info.Mode() != 0o640 || p.areMissing() {
		t.Fatalf("%v, %v", info, err)
	}

	p = &privateFiles{root: root, disk: disk} // the next boot
	check(t, errors.Join(os.Remove(env), p.receive(parts), p.expect(id)))
	if _, err := os.Stat(env); err == nil || p.areMissing() {
		t.Error("a deleted file came back, or counts as missing")
	}
}

func TestPrivateFilesOfALaterCommitReplaceOnlyUneditedOnes(t *testing.T) {
	disk := t.TempDir()
	root := filepath.Join(disk, changedFiles)
	boot := func(id, text string) {
		var b bytes.Buffer
		zipped := gzip.NewWriter(&b)
		w := tar.NewWriter(zipped)
		for _, name := range []string{"app/.env", "app/edited.key"} {
			check(t, w.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(text)), Uid: os.Getuid(), Gid: os.Getgid()}))
			_, err := w.Write([]byte(text))
			check(t, err)
		}
		check(t, errors.Join(w.Close(), zipped.Close()))
		p := &privateFiles{root: root, disk: disk}
		check(t, errors.Join(p.receive([]guestwire.Secret{{Name: run.PrivateSecret(id, 0), Value: b.Bytes()}}), p.expect(id)))
		hasText(t, text, root, "app/.env")
	}
	boot("0123456789abcdef", "tulip")
	putFile(t, "renewed", root, "app/edited.key")
	boot("fedcba9876543210", "rose")
	boot("0123456789abcdef", "tulip") // a rollback
	hasText(t, "renewed", root, "app/edited.key")
}

func TestHostsOfALaterReleaseReplaceOnlyTheAgentsLines(t *testing.T) {
	disk := t.TempDir()
	const own = "127.0.0.1 localhost\n127.0.1.1 box\n10.0.0.1 mine\n"
	putFile(t, own, disk, changedFiles, "etc/hosts")
	mine, old, moved := run.Host{Name: "mine", Address: "10.0.0.1"}, run.Host{Name: "db", Address: "10.0.0.2"}, run.Host{Name: "db", Address: "10.0.0.3"}
	boot := func(want string, hosts ...run.Host) {
		t.Helper()
		check(t, updateHosts(filepath.Join(disk, changedFiles, "etc/hosts"), disk, "box", hosts))
		hasText(t, want, disk, changedFiles, "etc/hosts")
	}
	boot(own)
	boot(own+"10.0.0.2\tdb\n", mine, old)
	boot(own+"10.0.0.3\tdb\n", mine, moved)
	boot(own)
	boot(own+"10.0.0.2\tdb\n", old)
	putFile(t, own, disk, changedFiles, "etc/hosts")
	boot(own, old)
}

func TestOnlyAnEditedHostnameIsKept(t *testing.T) {
	for _, c := range []struct{ given, file, want string }{
		{"", "box\n", ""}, {"box", "", ""}, {"box", "box\n", ""}, {"box", "shop.example\n", "shop.example"}, {"box", "two words\n", ""},
	} {
		disk := t.TempDir()
		if c.given != "" {
			putFile(t, c.given, disk, givenHostname)
		}
		if c.file != "" {
			putFile(t, c.file, disk, changedFiles, "etc/hostname")
		}
		if got, err := chosenHostname(disk); got != c.want || err != nil {
			t.Errorf("%+v: %q, %v", c, got, err)
		}
	}
}
