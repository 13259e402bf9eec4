package commit

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/hostsfile"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// commitFilter decides about the changed files that cannot be in a layer. Credentials become secrets,
// and the host's name and added hosts become settings. It names the other edits that are lost.
type commitFilter struct {
	instance string
	key      ed25519.PrivateKey
	private  build.PrivateFiles
	own      map[string]string // the content of the files that the agent writes, by path

	// finish sets these.
	kept     []ChangedFile // the files that became secrets or settings
	secrets  []edit.Secret
	warnings []string
	settings bool // the host's name or the hosts have changed
}

func newCommitFilter(c *client.Client, r Request) (*commitFilter, error) {
	key, err := c.Key()
	return &commitFilter{instance: r.Instance.Name, key: key, own: map[string]string{},
		private: build.PrivateFiles{Include: r.Include, MaxBytes: storerun.MaxPrivateBytes / 2}}, err
}

func (f *commitFilter) changes(root *rootnode.Root) build.Changes {
	c := build.Changes{
		IsGuestFile: guestwire.IsWrittenByAgent, Private: &f.private, OnGuestFile: func(name string, content []byte) { f.own[name] = string(content) },
	}
	for _, u := range root.Run.Users {
		c.Logins = append(c.Logins, u.Name)
	}
	return c
}

// finish follows the reading of the changes, and writes the result into the next pack's settings.
// It reports whether they have changed.
func (f *commitFilter) finish(s *storerun.Settings) (changed bool, err error) {
	f.keepNames(s)
	before := s.PrivateFiles
	if s.PrivateFiles, err = f.packPrivateFiles(); err != nil {
		return false, err
	}
	return f.settings || s.PrivateFiles != before, s.Check()
}

func (f *commitFilter) keepNames(s *storerun.Settings) {
	const hostname, hosts = "/etc/hostname", "/etc/hosts"
	keep := func(path string) {
		f.kept, f.settings = append(f.kept, ChangedFile{Path: path, Bytes: int64(len(f.own[path]))}), true
	}
	before := cmp.Or(s.OwnHostname, f.instance)
	if name := strings.TrimSpace(f.own[hostname]); name != before && storerun.IsHostname(name) {
		s.OwnHostname = name
		keep(hostname)
	}
	if text, edited := f.own[hosts]; edited {
		added, invalid := hostsfile.AddedHosts(text, s.Image != "", f.instance, before, s.OwnHostname)
		if len(added) > storerun.MaxHosts {
			f.warnings = append(f.warnings, fmt.Sprintf("%s keeps only its first %d added names, up to %s", hosts, storerun.MaxHosts, added[storerun.MaxHosts-1].Name))
			added = added[:storerun.MaxHosts]
		}
		if len(invalid) > 0 {
			f.warnings = append(f.warnings, fmt.Sprintf("%s loses lines that are not an address with names: %.200q", hosts, strings.Join(invalid, "; ")))
		}
		if !slices.Equal(added, s.Hosts) {
			s.Hosts = added
			keep(hosts)
		}
	}
	var lost []string
	for name := range f.own {
		if name != hostname && name != hosts && name != "/etc/machine-id" {
			lost = append(lost, name)
		}
	}
	slices.Sort(lost)
	if len(lost) > 0 {
		f.warnings = append(f.warnings, fmt.Sprintf("the edits of %s are left out, because the guest writes these files anew at each start", appinfo.ListPaths(lost)))
	}
}

// packPrivateFiles returns the ID of the archive of private files, or "" if there are none.
func (f *commitFilter) packPrivateFiles() (id string, err error) {
	if len(f.private.Files) == 0 {
		return "", nil
	}
	archive, err := f.private.Archive()
	if err != nil {
		return "", err
	}
	var zipped bytes.Buffer
	w := gzip.NewWriter(&zipped)
	if _, err := w.Write(archive); errors.Join(err, w.Close()) != nil {
		return "", fmt.Errorf("compress the private files: %w", err)
	}
	if limit := storerun.MaxPrivateParts * crdt.MaxSecretValue; zipped.Len() > limit || len(archive) > storerun.MaxPrivateBytes {
		largest := slices.MaxFunc(f.private.Files, func(x, y build.PrivateFile) int { return cmp.Compare(len(x.Content), len(y.Content)) })
		return "", fmt.Errorf("the files that look like credentials are %w (%d KiB after compression); the largest is %q",
			build.ErrPrivateTooLarge, limit>>10, "/"+largest.Header.Name)
	}
	// Every member sees the ID. A plain hash would let them test guesses of a password.
	mac := hmac.New(sha256.New, f.key.Seed())
	mac.Write(append([]byte("formation private files\x00"), archive...))
	id = hex.EncodeToString(mac.Sum(nil)[:8])
	for part := range slices.Chunk(zipped.Bytes(), crdt.MaxSecretValue) {
		f.secrets = append(f.secrets, edit.Secret{Name: storerun.PrivateSecret(id, len(f.secrets)), Value: part})
	}
	for _, file := range f.private.Files {
		f.kept = append(f.kept, ChangedFile{Path: "/" + file.Header.Name, Bytes: int64(len(file.Content)), Secret: true})
	}
	return id, nil
}

func (f *commitFilter) summarize(layer build.ChangedFiles) Changes {
	all := Changes{Files: layer.Files, Deleted: layer.Deleted, Bytes: layer.Bytes, Warnings: slices.Concat(layer.Warnings, f.warnings)}
	for _, file := range f.kept {
		if file.Secret {
			all.Private = append(all.Private, file.Path)
		} else {
			all.Files, all.Bytes = all.Files+1, all.Bytes+file.Bytes
		}
	}
	return all
}

func explainPrivateError(err error, h client.Ref) error {
	if !errors.Is(err, build.ErrPrivateTooLarge) {
		return err
	}
	return usererr.Errorf(api.ExitFailed, "nothing was committed: %w", err).
		Hint("move such files into a volume, or delete them").
		Hint("or name a file or folder that may be in the pack, as in: {form commit %s --include /usr/lib/node_modules}", h.Text)
}

// storePrivateFiles sets the secrets of a commit. The archives of earlier commits stay for a
// rollback, until they take more room than one archive may. present is the running pack's, and
// always stays.
func storePrivateFiles(ctx context.Context, c *client.Client, i api.Instance, parts []edit.Secret, present string) error {
	if len(parts) == 0 {
		return nil
	}
	w, err := edit.NewSecretWriter(ctx, c, i)
	if err != nil {
		return err
	}
	have := w.Author.Secrets(i.ID)
	list := slices.Concat(parts, outdatedArchives(have, len(parts), storerun.PrivateArchiveOf(parts[0].Name), present))
	raws, err := w.SealAll(list)
	if err != nil {
		return usererr.Errorf(api.ExitFailed, "nothing was committed: its private files cannot become secrets of %s: %w", i.Name, err).
			Hint("to see the secrets, and remove unused ones: {form secret ls %s}", i.Name)
	}
	return w.Submit(ctx, raws)
}

// outdatedArchives returns the removals of the oldest archives that make room for n more parts.
func outdatedArchives(have []crdt.Secret, n int, keep ...string) (remove []edit.Secret) {
	old := slices.DeleteFunc(slices.Clone(have), func(s crdt.Secret) bool {
		id := storerun.PrivateArchiveOf(s.Name)
		return id == "" || slices.Contains(keep, id)
	})
	slices.SortStableFunc(old, func(x, y crdt.Secret) int { return cmp.Compare(x.SetAt, y.SetAt) })
	for len(old) > 0 && (len(old)+n > storerun.MaxPrivateParts || len(have)-len(remove)+n > appspec.MaxSecrets) {
		oldest := storerun.PrivateArchiveOf(old[0].Name)
		old = slices.DeleteFunc(old, func(s crdt.Secret) bool {
			if storerun.PrivateArchiveOf(s.Name) != oldest {
				return false
			}
			remove = append(remove, edit.Secret{Name: s.Name, Remove: true})
			return true
		})
	}
	return remove
}
