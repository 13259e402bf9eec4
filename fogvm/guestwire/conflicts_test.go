package guestwire

import (
	"errors"
	"io"
	"path"
	"slices"
	"strings"
	"testing"
)

func readAllPackFiles(text string) (files []PackFile, err error) {
	err = ReadPackFiles(strings.NewReader(text), func(f PackFile) error {
		files = append(files, f)
		return nil
	})
	return files, err
}

func checkPackFilesRoundTrip(t *testing.T, files ...PackFile) {
	t.Helper()
	var lines strings.Builder
	for _, f := range files {
		if err := WritePackFile(&lines, f); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := readAllPackFiles(lines.String()); err != nil || !slices.Equal(got, files) {
		t.Errorf("read %+v, %v; want %+v", got, err, files)
	}
}

func FuzzReadPackFiles(f *testing.F) {
	f.Add("00ff 3 \"/app/shop.db\"\nlink-00 0 \"/a b\\n\\xff\"\n", "app/a \"b\"\n\xff")
	f.Add("00ff 3 `/a`\r\n00ff -1 \"/a/../b\"", "../a")
	f.Fuzz(func(t *testing.T, text, name string) {
		if len(text)+len(name) > 4096 { // quoting could make a line too long
			return
		}
		files, _ := readAllPackFiles(text) // it visits the lines before a bad one
		for _, file := range files {
			if file.Size < 0 || file.Path == "/" || file.Path != path.Join("/", file.Path) {
				t.Errorf("accepted %+v", file)
			}
		}
		if name = path.Join("/", name); name != "/" {
			files = append(files, PackFile{Path: name, Size: int64(len(text)), Digest: DigestOfLink(text)})
		}
		checkPackFilesRoundTrip(t, files...)
	})
}

func TestLongestPathOfAPackIsReadable(t *testing.T) {
	checkPackFilesRoundTrip(t, PackFile{Path: "/" + strings.Repeat("\xff", 4095), Size: 1 << 40, Digest: DigestOfLink("a")})
}

func TestBadLinesOfPackFiles(t *testing.T) {
	for _, line := range []string{
		"", "00", "00 1", "00 1 /a", `00 x "/a"`, `00 -1 "/a"`, `00 1 "a"`, `00 1 "/"`, `00 1 "/a/"`, `00 1 "/../a"`, `00 1 "/a`, `00 1 "/a" more`,
		`00 1 "/` + strings.Repeat("a", 1<<16) + `"`,
	} {
		if files, err := readAllPackFiles(line + "\n"); err == nil || len(files) > 0 {
			t.Errorf("%.40q gives %+v, %v", line, files, err)
		}
	}
}

func TestReadPackFilesEndsAtTheFirstError(t *testing.T) {
	visits := 0
	err := ReadPackFiles(strings.NewReader("00 1 \"/a\"\n00 1 \"/b\"\n"), func(PackFile) error {
		visits++
		return io.ErrClosedPipe
	})
	if visits != 1 || !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("%d visits, %v", visits, err)
	}
}

// The owner's machine and the guest may run different versions.
func TestDigestsOfPackFilesStay(t *testing.T) {
	const want = "ba7816bf8f01cfea414140de5dae2223"
	if got, err := DigestOfContent(strings.NewReader("abc").WriteTo); got != want || err != nil {
		t.Errorf("a file has %q, %v", got, err)
	}
	if got := DigestOfLink("abc"); got != "link-"+want {
		t.Errorf("a link has %q", got)
	}
}

func TestDescribeConflicts(t *testing.T) {
	for paths, want := range map[string]string{
		"/a\x1b":      `"/a\x1b"`,
		"/a /b /c":    `"/a", "/b", "/c"`,
		"/a /b /c /d": `"/a", "/b", "/c" and more files`,
	} {
		if got := DescribeConflicts(strings.Fields(paths)); got != "the app has written to "+want+", which the new release changes too" {
			t.Errorf("%q: %s", paths, got)
		}
	}
}
