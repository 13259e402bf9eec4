// Package download gives form the other files of its release: the Debian package and the bases.
//
// Guarantees:
//   - Fetch returns a file only if its SHA-256 is the expected one. A released form has these hashes
//     linked in, so it trusts no place.
//   - Without a linked hash, the place's SHA256SUMS counts. That list is read only from a folder,
//     by HTTPS, or from a loopback address.
//   - A download may be interrupted at any time, and continues at the next Fetch. Several processes
//     may share the cache.
//
// Not guaranteed: the package that make deb left in a checkout is in no list, and is taken as it is.
package download

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// Item is one of the files that every release has.
type Item struct {
	title   string
	pattern string // of its name, for path.Match
	folder  string // in the cache
}

// The files of a release, for amd64.
var (
	Package          = Item{"the Debian package", "formation_*_amd64.deb", "package"}
	Base             = Item{"the base", "base-debian12-amd64.car", "base"}
	Base13           = Item{"the base of Debian 13", "base-debian13-amd64.car", "base13"}
	LinuxForm        = Item{"form for Linux", "form-linux-amd64", "form"}
	ConfidentialBase = Item{"the confidential base", "base-debian12-confidential-amd64.car", "confidential-base"}
)

// For returns the same file for an architecture, which is named as in GOARCH.
func (i Item) For(arch string) Item {
	if arch == "amd64" {
		return i
	}
	if i == LinuxForm { // the forms of two architectures cannot both contain the other's hash
		i.pattern = "builder-linux-amd64"
	}
	return Item{i.title + " for " + arch, strings.Replace(i.pattern, "amd64", arch, 1), i.folder + "-" + arch}
}

// KindDownload is the kind of this package's events.
const KindDownload progress.Kind = "download"

// ErrMissing is the cause of Fetch's error if no place has the file, or if there is no place.
var ErrMissing = errors.New("no such file")

var errDamaged = errors.New("its SHA-256 is not that of the release")

// File is a verified file on this machine. The caller must not change or remove it.
type File struct {
	Path   string // ends with the file's name in the release
	SHA256 string // in hex
	Size   int64
}

// Release says where the files of a release are. Own returns that of the running program.
type Release struct {
	Places   []string // folders and URLs, which are tried in this order
	CacheDir string   // for downloads; Fetch creates it

	// Sums maps the release's file names to their SHA-256 in hex. If a hash is empty, or Sums is, each
	// place's SHA256SUMS is asked.
	Sums map[string]string

	checkout string // the folder of the source, if the program is in its bin folder
	patience patience
}

// Fetch returns a file of the release, and downloads it if necessary. Errors carry hints and an exit code.
func (r *Release) Fetch(ctx context.Context, item Item) (File, error) {
	if path := r.findUnlisted(item); path != "" {
		return HashFile(path)
	}
	name, sum := findItem(r.Sums, item)
	if sum != "" {
		if f, err := checkFile(filepath.Join(r.CacheDir, item.folder, name), sum); err == nil {
			return f, nil
		}
	}
	var failures []failure
	if name != "" || len(r.Sums) == 0 {
		for _, place := range r.Places {
			f, err := r.fetchFrom(ctx, place, item, name, sum)
			if err == nil {
				return f, nil
			} else if ctx.Err() != nil {
				return File{}, ctx.Err()
			}
			failures = append(failures, failure{place, err})
		}
	}
	return File{}, r.explain(item, name, failures)
}

// fetchFrom gets item from one place. name and sum are empty if they are not known yet.
func (r *Release) fetchFrom(ctx context.Context, place string, item Item, name, sum string) (File, error) {
	if sum == "" {
		sums, err := r.loadSums(ctx, place)
		if err != nil {
			return File{}, err
		}
		if name == "" {
			name, _ = findItem(sums, item)
		}
		if sum = sums[name]; sum == "" {
			return File{}, ErrMissing
		}
	}
	if isURL(place) {
		return r.download(ctx, place, item, name, sum)
	}
	return checkFile(filepath.Join(place, name), sum)
}

func checkFile(path, sum string) (File, error) {
	f, err := HashFile(path)
	if err == nil && f.SHA256 != sum {
		return File{}, errDamaged
	}
	return f, err
}

// HashFile describes any file. The error is ErrMissing if it does not exist.
func HashFile(path string) (File, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return File{}, ErrMissing
	} else if err != nil {
		return File{}, err
	}
	defer f.Close()
	h := sha256.New()
	size, err := io.Copy(h, f)
	if err != nil {
		return File{}, err
	}
	return File{Path: path, SHA256: hex.EncodeToString(h.Sum(nil)), Size: size}, nil
}

type failure struct {
	place string
	err   error
}

// explain lists what each place has answered. The first answer other than ErrMissing chooses the exit code.
func (r *Release) explain(item Item, name string, failures []failure) error {
	e := &usererr.Error{Code: api.ExitNotFound, Text: "cannot get " + item.title, Err: ErrMissing}
	if name != "" {
		e.Text += " " + name
	}
	var answers []string
	for _, f := range failures {
		answers = append(answers, "from "+redact(f.place)+": "+f.err.Error())
		if errors.Is(e.Err, ErrMissing) {
			e.Err = f.err
		}
	}
	switch {
	case len(answers) > 0:
		e.Text += " " + strings.Join(answers, "; nor ")
	case name != "":
		e.Text += ": this form does not know where its release is"
	case len(r.Sums) > 0:
		e.Text += ": this release has none"
		return e
	case r.checkout != "":
		e.Text += ": it has not been built"
	default:
		e.Text += ": this form was not installed from a release"
	}
	switch _, isBroken := errors.AsType[*brokenError](e.Err); {
	case isBroken:
		e.Code = api.ExitUnreachable
		e.Hint("check this machine's network and repeat the command; the download continues where it stopped")
	case errors.Is(e.Err, errDamaged):
		e.Code = api.ExitFailed
		e.Hint("the file is damaged or belongs to another release; get it again, or upgrade form with the newer release's install.sh")
	case errors.Is(e.Err, errUnprotected):
		e.Code = api.ExitUsage
	case !errors.Is(e.Err, ErrMissing):
		e.Code = api.ExitFailed
	}
	if r.checkout != "" && item == Package {
		e.Hint("to build it: make -C %s deb", phrase.ShellWord(r.checkout))
	} else if r.checkout != "" {
		e.Hint("to build it: make -C %s release", phrase.ShellWord(r.checkout))
	}
	return e.Hint("if the files of the release are elsewhere, set %s to their folder or https address", PlaceVariable)
}
