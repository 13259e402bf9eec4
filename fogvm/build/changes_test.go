package build

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"path"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/build/squashfs"
)

type changed struct {
	header tar.Header
	text   string
}

func changesOf(t *testing.T, list ...changed) io.Reader {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, c := range list {
		h := c.header
		h.Size, h.Format = int64(len(c.text)), tar.FormatPAX
		if h.Typeflag == 0 {
			h.Typeflag = tar.TypeReg
		}
		must(t, w.WriteHeader(&h))
		if _, err := io.WriteString(w, c.text); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return &b
}

// A VM keeps its files after a commit, so each later reading has them again.
func TestALayerOmitsWhatEarlierCommitsHave(t *testing.T) {
	if _, err := exec.LookPath("mksquashfs"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root and squashfs-tools")
	}
	file := func(name, text string) changed { return changed{tar.Header{Name: name, Mode: 0o644}, text} }
	other := func(kind byte, name, target string) changed {
		return changed{tar.Header{Name: name, Typeflag: kind, Mode: 0o755, Linkname: target}, ""}
	}
	opaque := other(tar.TypeDir, "dist/", "")
	opaque.header.PAXRecords = map[string]string{opaqueRecord: "y"}
	disk := []changed{
		file("a", "one"), other(tar.TypeLink, "b", "a"), opaque, file("dist/x", "x"), file("dist/y", "y"),
		other(tar.TypeChar, "gone", ""), other(tar.TypeSymlink, "link", "a"), file("note", "one"),
	}
	c := Changes{cacheDir: t.TempDir()}
	for _, step := range []struct {
		edit func()
		want string
	}{
		{func() {}, "a b dist! dist/x dist/y gone link note"},
		{func() {}, "dist"},
		{func() { disk[7].text, disk[3].header.Mode = "two", 0o600 }, "dist dist/x note"},
		{func() { disk[7].text = "one" }, "dist note"},
		{func() { disk = append(disk, other(tar.TypeLink, "twin", "a")) }, "a b dist twin"},
		{func() { disk = slices.Delete(disk, 4, 5) }, "dist! dist/x"},
		{func() {}, "dist"},
	} {
		step.edit()
		image, err := os.CreateTemp(c.cacheDir, "")
		must(t, err)
		var files ChangedFiles
		must(t, errors.Join(squashfs.Write(image, 1, func(w io.Writer) (err error) {
			files, err = c.writeLayerTar(w, changesOf(t, disk...))
			return err
		}), image.Close()))
		var got []string
		must(t, squashfs.List(image.Name(), func(h *tar.Header) error {
			got = append(got, path.Clean(h.Name)+strings.Repeat("!", len(h.PAXRecords[opaqueRecord])))
			return nil
		}))
		if strings.Join(got, " ") != step.want || (files.Files+files.Deleted == 0) != (step.want == "dist") {
			t.Fatalf("the layer has %q, want %q; the summary is %+v", got, step.want, files)
		}
		if preview, err := c.Summarize(changesOf(t, disk...)); err != nil || !reflect.DeepEqual(preview, files) {
			t.Fatalf("a dry run finds %+v, want %+v: %v", preview, files, err)
		}
		c.Committed = slices.Insert(c.Committed, 0, image.Name())
	}
}

// The layer omits the files that the guest writes itself, its logins and all passwords.
func TestChangesBecomeALayer(t *testing.T) {
	in := changesOf(t,
		changed{tar.Header{Name: "./etc/", Typeflag: tar.TypeDir, Mode: 0o755, PAXRecords: map[string]string{
			"SCHILY.xattr.trusted.overlay.opaque": "y", "SCHILY.xattr.trusted.overlay.origin": "x", "SCHILY.xattr.security.selinux": "s"}}, ""},
		changed{tar.Header{Name: "./etc/hostname", Mode: 0o644}, "web\n"},
		changed{tar.Header{Name: "./etc/nginx.conf", Mode: 0o4755, Uid: 33, Gid: 33}, "server {}"},
		changed{tar.Header{Name: "./etc/old.conf", Typeflag: tar.TypeChar}, ""},
		changed{tar.Header{Name: "./etc/passwd", Mode: 0o644}, "root:x:0:0::/root:/bin/sh\nmysql:x:105:110::/nonexistent:/bin/false\nbigdog:x:1000:1000::/home/bigdog:/bin/bash\n"},
		changed{tar.Header{Name: "./etc/shadow", Mode: 0o640}, "root:*:1::::::\nalice:$6$salt$hash:1::::::\nbigdog:$6$salt$other:1::::::\n"},
		changed{tar.Header{Name: "./etc/twin.conf", Typeflag: tar.TypeLink, Linkname: "./etc/nginx.conf"}, ""},
		changed{tar.Header{Name: "./dev/sda", Typeflag: tar.TypeChar, Devmajor: 8}, ""},
	)
	var out bytes.Buffer
	c := Changes{Logins: []string{"bigdog"}, IsGuestFile: func(name string) bool { return name == "/etc/hostname" }}
	files, err := c.writeLayerTar(&out, in)
	if err != nil {
		t.Fatal(err)
	}
	if files.Deleted != 1 || files.Files != 3 || len(files.Warnings) != 2 || !strings.Contains(files.Warnings[0], "password of alice") {
		t.Errorf("the summary of the changes is %+v", files)
	}
	got := map[string]string{}
	for r := tar.NewReader(&out); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		got[h.Name] = string(text)
		switch h.Name {
		case "etc/":
			if len(h.PAXRecords) != 1 || h.PAXRecords["SCHILY.xattr.trusted.overlay.opaque"] != "y" {
				t.Errorf("etc/ has the attributes %v", h.PAXRecords)
			}
		case "etc/nginx.conf":
			if h.Mode != 0o4755 || h.Uid != 33 {
				t.Errorf("nginx.conf has mode %o and owner %d", h.Mode, h.Uid)
			}
		case "etc/twin.conf":
			if h.Linkname != "etc/nginx.conf" {
				t.Errorf("the hard link points to %q, want etc/nginx.conf", h.Linkname)
			}
		}
	}
	want := map[string]string{"etc/": "", "etc/nginx.conf": "server {}", "etc/old.conf": "", "etc/twin.conf": "",
		"etc/passwd": "root:x:0:0::/root:/bin/sh\nmysql:x:105:110::/nonexistent:/bin/false\n",
		"etc/shadow": "root:*:1::::::\nalice:!:1::::::\n"}
	for name, text := range want {
		if have, ok := got[name]; !ok || have != text {
			t.Errorf("%s contains %q (present: %v), want %q", name, have, ok, text)
		}
		delete(got, name)
	}
	for name := range got {
		t.Errorf("unexpected file %s in the layer", name)
	}
}

func TestChangesStayInside(t *testing.T) {
	for _, name := range []string{"../etc/passwd", "/etc/passwd", "./a/../../b"} {
		if _, err := (Changes{}).Summarize(changesOf(t, changed{tar.Header{Name: name}, "x"})); err == nil {
			t.Errorf("%s is taken", name)
		}
	}
	if _, err := (Changes{}).Summarize(strings.NewReader(strings.Repeat("no tar ", 200))); err == nil {
		t.Error("input that is not a tar archive was accepted")
	}
}

func FuzzChanges(f *testing.F) {
	f.Add([]byte("x"))
	f.Fuzz(func(t *testing.T, in []byte) {
		var out bytes.Buffer
		if _, err := (Changes{Logins: []string{"a"}, Private: &PrivateFiles{MaxBytes: 1 << 20}}).writeLayerTar(&out, bytes.NewReader(in)); err != nil {
			return
		}
		for r := tar.NewReader(&out); ; {
			h, err := r.Next()
			if errors.Is(err, io.EOF) {
				return
			}
			if err != nil {
				t.Fatalf("the output is not a valid tar archive: %v", err)
			}
			if strings.HasPrefix(h.Name, "/") || strings.HasPrefix(h.Name, "../") {
				t.Fatalf("%q leads out", h.Name)
			}
		}
	})
}

// While a file has an ACL, its mode contains the mask instead of the group's permissions.
func TestACLIsReplacedByGroupPermissions(t *testing.T) {
	for acl, want := range map[string]int64{
		"user::rw-,user:dev:rwx,group::r--,mask::rwx,other::r--": 0o644,
		"user::rwx\nuser:dev:rwx\ngroup::---\nmask::rwx\n":       0o704,
		"nonsense": 0o704,
	} {
		mode := int64(0o674)
		if want == 0o704 {
			mode = 0o774
		}
		var out bytes.Buffer
		files, err := (Changes{}).writeLayerTar(&out, changesOf(t, changed{tar.Header{Name: "a", Mode: mode, PAXRecords: map[string]string{"SCHILY.acl.access": acl}}, "x"}))
		if err != nil || len(files.Warnings) != 1 {
			t.Fatalf("%+v, %v", files, err)
		}
		if h, err := tar.NewReader(&out).Next(); err != nil || h.Mode != want || len(h.PAXRecords) > 0 {
			t.Errorf("%q: %+v, %v; want mode %o", acl, h, err, want)
		}
	}
}
