package build

import (
	"archive/tar"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// cacheVersion changes whenever the same step may give another layer.
const cacheVersion = "formation/step/2"

type plannedStep struct {
	step formfile.Step
	set  *copySet // of a COPY, once resolved
	dirs []string // of the final WORKDIR step

	users    accounts                // of the Formfile, as the step sees them
	borrows  bool                    // run with those accounts in the image
	folders  bool                    // run with the packages' folders in /run
	groups   []string                // of its USER, if the Formfile creates that account
	workdirs map[string]formfile.Pos // of the Formfile

	locked     *lockfile.Install // of an INSTALL: its part of the lock, if that applies
	installed  *lockfile.Install // of an INSTALL that has run
	unlockable string            // as in lockReply
}

// planSteps returns the steps that need execution. ENV only affects later steps, and RUN creates
// its own working directory. One final step creates the remaining WORKDIR directories. Only a
// WORKDIR that belongs to a USER is created in its place in the file.
func planSteps(f *formfile.File) []plannedStep {
	var out []plannedStep
	var dirs []string // still to be created
	workdirs := map[string]formfile.Pos{}
	var last formfile.Step
	makeDirs := func() {
		if len(dirs) > 0 {
			s := formfile.Step{Pos: last.Pos, Op: formfile.OpWorkdir, Text: "WORKDIR " + last.Workdir, Workdir: "/"}
			out, dirs = append(out, plannedStep{step: s, dirs: dirs, workdirs: workdirs}), nil
		}
	}
	for _, s := range f.Steps {
		switch s.Op {
		case formfile.OpCopy, formfile.OpInstall, formfile.OpRun:
			out = append(out, plannedStep{step: s, workdirs: workdirs})
		case formfile.OpWorkdir:
			workdirs[s.Workdir] = s.Words[0]
			switch {
			case s.Workdir == "/" || slices.Contains(dirs, s.Workdir):
			case s.User != "":
				if slices.ContainsFunc(dirs, func(d string) bool { return strings.HasPrefix(s.Workdir, d+"/") }) {
					makeDirs() // the parents must not belong to the user
				}
				out = append(out, plannedStep{step: s, dirs: []string{s.Workdir}, workdirs: workdirs})
			default:
				dirs = append(dirs, s.Workdir)
			}
			last = s
		}
	}
	makeDirs()
	return out
}

// runsAs returns the USER that runs the step's command or owns its folder; "" is root.
func (s *plannedStep) runsAs() string {
	if s.step.Op == formfile.OpRun || s.step.Op == formfile.OpWorkdir {
		return s.step.User
	}
	return ""
}

// proxyVars and caVars are passed to a step but are not part of its cache key. They affect how it
// reaches the network, not what it fetches.
var (
	proxyVars = []string{"http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY"}
	caVars    = []string{"SSL_CERT_FILE", "CURL_CA_BUNDLE", "GIT_SSL_CAINFO", "REQUESTS_CA_BUNDLE", "PIP_CERT", "NODE_EXTRA_CA_CERTS"}
)

// stepEnv is a command's environment before ENV. SOURCE_DATE_EPOCH makes many tools reproducible,
// including those that write account databases and Python byte code.
var stepEnv = []string{
	"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
	"HOME=/root",
	"LC_ALL=C.UTF-8",
	"TZ=UTC",
	"DEBIAN_FRONTEND=noninteractive",
	"SYSTEMD_OFFLINE=1", // systemctl restart and daemon-reload do nothing in a build
	"SOURCE_DATE_EPOCH=" + strconv.Itoa(Epoch),
}

func (s *plannedStep) newRunRequest() *runRequest {
	r := &runRequest{Dir: "/", Mkdirs: s.dirs, Users: s.users, Borrow: s.borrows, Folders: s.folders, User: s.runsAs(), Groups: s.groups}
	var own []string
	switch s.step.Op {
	case formfile.OpInstall:
		r.Install, r.Packages = true, s.step.Install
		// Byte code that is compiled as a side effect depends on the order of imports.
		own = []string{"APT_CONFIG=" + aptConf, "PYTHONDONTWRITEBYTECODE=1"}
		r.Commands = [][]string{
			{"apt-get", "-q", "update"},
			append([]string{"apt-get", "-q", "-y", "--no-install-recommends", "install", "--"}, s.step.Install...),
		}
	case formfile.OpRun:
		r.Dir = s.step.Workdir
		r.Commands = [][]string{s.step.Run}
		for _, v := range s.step.Env {
			own = append(own, v.Key+"="+v.Value)
		}
	}
	if r.User != "" {
		r.OwnEnv = own // overrides the account's HOME, which only the sandbox knows
	}
	r.Env = mergeEnv(stepEnv, own)
	return r
}

// mergeEnv merges lists of K=V and sorts the result. The last value of a key wins.
func mergeEnv(lists ...[]string) []string {
	values := map[string]string{}
	for _, l := range lists {
		for _, kv := range l {
			k, v, _ := strings.Cut(kv, "=")
			values[k] = v
		}
	}
	out := make([]string, 0, len(values))
	for k, v := range values {
		out = append(out, k+"="+v)
	}
	slices.Sort(out)
	return out
}

// cacheKey hashes all inputs of a step: the base, the earlier steps, the instruction with its
// state, and the files of a COPY.
func (s *plannedStep) cacheKey(base cid.Cid, prev string, users accounts) string {
	k := newKey("step", base.String(), prev, string(s.step.Op))
	switch s.step.Op {
	case formfile.OpCopy:
		s.copyKey(k, users)
	default:
		r := s.newRunRequest()
		if !r.Install {
			k.addUsers(users) // the step may create their homes
		}
		if r.User != "" {
			k.add("user", r.User)
			k.addList(r.Groups)
		}
		k.addList(r.Env)
		k.addList(r.Mkdirs)
		k.add(r.Dir)
		for _, c := range r.Commands {
			k.addList(c)
		}
	}
	return k.hexSum()
}

func (s *plannedStep) copyKey(k *keyHash, users accounts) {
	c := s.step.Copy
	k.add(c.Dest, strconv.FormatBool(c.DestIsDir), strconv.FormatBool(s.set.single), c.Chown)
	if c.Chmod != nil {
		k.add(strconv.FormatUint(uint64(*c.Chmod), 8))
	}
	k.addUsers(users)
	k.add("files")
	for _, e := range s.set.entries {
		k.add(e.To, e.Type.String(), strconv.FormatUint(uint64(e.Perm), 8), e.Link, string(e.Sum[:]))
	}
}

// resultKey identifies a step's output, for the keys of later steps. If the step runs again with a
// different result, the later steps must run again too.
func resultKey(key, digest string) string { return newKey("result", key, digest).hexSum() }

// mergeKey identifies the merge of the first n layers. It covers all layers and the base, because a
// layer omits entries that are unchanged from those below.
func mergeKey(base cid.Cid, layers []rootnode.Entry, n int) string {
	k := newKey("merge", base.String(), strconv.Itoa(n))
	for _, e := range layers {
		k.add(string(e.SHA256))
	}
	return k.hexSum()
}

// A keyHash hashes strings with their lengths, so that different lists never give the same input.
type keyHash struct{ h hash.Hash }

func newKey(first ...string) *keyHash {
	k := &keyHash{sha256.New()}
	k.add(cacheVersion)
	k.add(first...)
	return k
}

// newSourceHash starts a digest that packs record. Unlike a key, it outlasts cacheVersion.
func newSourceHash() *keyHash {
	k := &keyHash{sha256.New()}
	k.add("formation/source/1")
	return k
}

func (k *keyHash) add(parts ...string) {
	for _, p := range parts {
		k.h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(p))))
		k.h.Write([]byte(p))
	}
}

func (k *keyHash) addUsers(a accounts) {
	k.add("users", strconv.Itoa(len(a.Users)))
	for _, n := range slices.Sorted(maps.Keys(a.Users)) {
		k.add(n, strconv.Itoa(a.Users[n].UID), strconv.Itoa(a.Users[n].GID))
	}
}

func (k *keyHash) addList(parts []string) {
	k.add(strconv.Itoa(len(parts)))
	k.add(parts...)
}

// hexSum returns 128 bits. That is short in paths, and a private cache need only resist accidents.
func (k *keyHash) hexSum() string { return hex.EncodeToString(k.h.Sum(nil)[:16]) }

// writeTar streams the files of a COPY. It fails if a file has changed since it was hashed.
func (c *buildContext) writeTar(w io.Writer, set *copySet) error {
	tw := tar.NewWriter(w)
	for i := range set.entries {
		e := &set.entries[i]
		h := &tar.Header{Name: e.To, Mode: int64(e.Perm), Size: e.Size, Format: tar.FormatPAX, Typeflag: tar.TypeReg}
		switch e.Type {
		case fs.ModeDir:
			h.Typeflag = tar.TypeDir
		case fs.ModeSymlink:
			h.Typeflag, h.Linkname = tar.TypeSymlink, e.Link
		}
		if err := tw.WriteHeader(h); err != nil {
			return fmt.Errorf("COPY %s: %w", e.From, err)
		}
		if e.Type != 0 {
			continue
		}
		sum := sha256.New()
		_, err := c.copyContent(e.From, io.MultiWriter(tw, sum))
		if errors.Is(err, tar.ErrWriteTooLong) || err == nil && [32]byte(sum.Sum(nil)) != e.Sum {
			err = errors.New("the file changed during the build")
		}
		if err != nil {
			return fmt.Errorf("COPY %s: %w", e.From, err)
		}
	}
	return tw.Close()
}

const (
	lendDir = "/run/formation" // has the files that the builder lends to a step
	aptConf = lendDir + "/apt.conf"
)
