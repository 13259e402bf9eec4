package lockfile

import (
	"bytes"
	"reflect"
	"strings"
	"testing"
)

var (
	sum    = strings.Repeat("ab", 32)
	sample = header + "base " + sum + "\n\nINSTALL g++ tree=2\nresolved 2026-12-27\npackage g++ 4:12.2.0-3 amd64 " + sum + "\npackage tree 2~rc1 all " + sum + "\n\nINSTALL bash\nresolved 2026-12-28\n"
)

func TestLockSurvivesWindowsLineEnds(t *testing.T) {
	l, err := Parse("lock", []byte(strings.ReplaceAll(sample, "\n", "\r\n")))
	if err != nil || string(l.Format()) != sample {
		t.Errorf("got %+v, %v", l, err)
	}
}

func TestErrorsNameTheLine(t *testing.T) {
	for _, c := range []struct{ old, new, want string }{
		{"format 1", "format 2", `lock:3: format "2" needs a newer version`},
		{"base ab", "base xy", "lock:4: the base is not a digest"},
		{"2026-12-27", "today", "lock:7: expected a day"},
		{"package tree", "=======\npackage tree", `lock:9: expected package or INSTALL, found "======="`},
		{"2~rc1", "*", "lock:9: expected a name"},
		{"package tree", "package a", "lock:9: a is listed twice, or out of order"},
		{"resolved 2026-12-28\n", "", "lock:12: the file ends too early"},
	} {
		if _, err := Parse("lock", []byte(strings.Replace(sample, c.old, c.new, 1))); err == nil || !strings.HasPrefix(err.Error(), c.want) {
			t.Errorf("%q: got %v, want %s", c.new, err, c.want)
		}
	}
}

func TestDigestIgnoresOnlyTheDay(t *testing.T) {
	digest := func(old, new string) []byte {
		l, err := Parse("lock", []byte(strings.Replace(sample, old, new, 1)))
		if err != nil {
			t.Fatal(err)
		}
		return l.Installs[0].Digest()
	}
	if first := digest("", ""); !bytes.Equal(first, digest("12-27", "01-01")) || bytes.Equal(first, digest("all ab", "all ba")) || bytes.Equal(first, digest("tree=2", "tree")) {
		t.Error("the digest must cover the words and the packages, and not the day")
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(sample))
	f.Fuzz(func(t *testing.T, data []byte) {
		l, err := Parse("lock", data)
		if err != nil {
			return
		}
		if again, err := Parse("lock", l.Format()); err != nil || !reflect.DeepEqual(l, again) {
			t.Errorf("%+v was read back as %+v, %v", l, again, err)
		}
	})
}
