package packer

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/ProtonMail/go-crypto/openpgp"
	"github.com/ProtonMail/go-crypto/openpgp/clearsign"

	"github.com/formthefog/formation/internal/testing/imagetest"
)

// A debianArchive is a signed archive on loopback. It has the package greeter, which needs words.
type debianArchive struct {
	*httptest.Server
	t   *testing.T
	key *openpgp.Entity

	mu       sync.Mutex
	files    map[string][]byte
	requests int
}

func newDebianArchive(t *testing.T) *debianArchive {
	a := &debianArchive{t: t, key: newArchiveKey()}
	a.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.requests++
		if data, ok := a.files[r.URL.Path]; ok {
			http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
		} else {
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(a.Close)
	return a
}

func newArchiveKey() *openpgp.Entity {
	return imagetest.Must(openpgp.NewEntity("archive", "", "archive@example.org", nil))
}

func publicKeyring(t *testing.T, key *openpgp.Entity) string {
	var ring bytes.Buffer
	must(t, key.Serialize(&ring))
	return ring.String()
}

func (a *debianArchive) countRequests() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.requests
}

// publish replaces the archive by one with these versions of both packages.
func (a *debianArchive) publish(versions ...string) {
	files := map[string][]byte{}
	var index, signed bytes.Buffer
	for _, version := range versions {
		for _, p := range [][2]string{{"greeter", "Depends: words\n"}, {"words", ""}} {
			control := fmt.Sprintf("Package: %s\nVersion: 1:%s+b1\nArchitecture: all\nMaintainer: nobody\n%sDescription: test\n", p[0], version, p[1])
			dir, name := a.t.TempDir(), fmt.Sprintf("pool/%s_%s+b1_all.deb", p[0], version)
			writeFiles(a.t, dir, map[string]string{"DEBIAN/control": control, "usr/share/" + p[0]: version})
			must(a.t, os.Chmod(dir, 0o755))
			deb := filepath.Join(a.t.TempDir(), "deb")
			cmd := exec.Command("dpkg-deb", "--root-owner-group", "-Zgzip", "--build", dir, deb)
			cmd.Env = append(os.Environ(), "SOURCE_DATE_EPOCH=1600000000")
			imagetest.Must(cmd.Output())
			data := imagetest.Must(os.ReadFile(deb))
			files["/"+name] = data
			fmt.Fprintf(&index, "%sFilename: %s\nSize: %d\nSHA256: %x\n\n", control, name, len(data), sha256.Sum256(data))
		}
	}
	w := imagetest.Must(clearsign.Encode(&signed, a.key.PrivateKey, nil))
	fmt.Fprintf(w, "Suite: test\nDate: Wed, 01 Jan 2025 00:00:00 UTC\nArchitectures: %s\nComponents: main\nSHA256:\n %x %d main/binary-%[1]s/Packages\n",
		runtime.GOARCH, sha256.Sum256(index.Bytes()), index.Len())
	must(a.t, w.Close())
	files["/dists/test/InRelease"] = append(signed.Bytes(), '\n')
	files["/dists/test/main/binary-"+runtime.GOARCH+"/Packages"] = index.Bytes()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.files = files
}

// source returns the files of an app that installs greeter from the archive.
func (a *debianArchive) source() map[string]string {
	return map[string]string{
		"Formfile": "NAME greeter\nUSER username:ann passwd:secret\nCOPY apt /etc/apt/\nINSTALL greeter\nCOPY . /app/\nENTRYPOINT [\"true\"]\n",

		"apt/sources.list":      "deb [signed-by=/etc/apt/keyrings/test.gpg] " + a.URL + " test main\n",
		"apt/keyrings/test.gpg": publicKeyring(a.t, a.key),
	}
}
