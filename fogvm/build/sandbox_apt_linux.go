package build

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/build/lockfile"
)

// This file runs in the sandbox. It lets apt do all resolving and verifying: a lock becomes pins,
// and kept packages become a mirror, whose signatures apt checks with the keys of the image.

const (
	keptDir   = lendDir + "/" + lentKept
	aptPins   = lendDir + "/preferences"
	aptDebs   = "/var/cache/apt/archives"
	aptHelper = "/usr/lib/apt/apt-helper"
)

// replayConfig reads the rewritten sources. Their indexes have expired, but are still signed.
const replayConfig = `Dir::Etc::SourceList "/run/formation/sources.list";
Dir::Etc::SourceParts "/run/formation/sources.list.d";
Acquire::Check-Valid-Until "false";
Acquire::By-Hash "false";
Acquire::Retries "0";
`

// errApt means that a program has failed, and that the reply has its exit code.
var errApt = errors.New("apt failed")

// An aptRun is an INSTALL with a lockRequest.
type aptRun struct {
	*runRequest
	rep *reply
}

// installLocked runs the two commands of an INSTALL. Between them it finds, checks and keeps the
// packages. The commands are the same with and without a lock, and so is the layer.
func installLocked(r *runRequest, rep *reply) error {
	a := aptRun{r, rep}
	rep.Lock = &lockReply{}
	if err := a.install(r.Commands[0], r.Commands[1]); !errors.Is(err, errApt) {
		return err
	}
	return nil
}

func (a aptRun) install(update, install []string) error {
	if err := a.configure(); err != nil {
		return err
	}
	if err := a.run(os.Stdout, update...); err != nil {
		return err
	}
	if err := findPackages(a.runRequest, a.rep); err != nil || a.rep.ExitCode != 0 {
		return err
	}
	with := func(options ...string) []string { return slices.Concat(install[:1], options, install[1:]) }
	// apt lists only the files that its cache lacks, so give it an empty one.
	if err := os.MkdirAll(lendDir+"/no-debs/partial", 0o755); err != nil {
		return err
	}
	text, err := a.capture(with("--print-uris", "-o", "Acquire::ForceHash=SHA256", "-o", "Dir::Cache::archives="+lendDir+"/no-debs")...)
	if err != nil {
		return err
	}
	debs, err := parseDownloads(text)
	if err != nil && a.Lock.Locked == nil { // such an archive worked before there were locks
		a.rep.Lock.Unlockable, a.rep.Lock.Started = err.Error(), true
		return a.run(os.Stdout, install...)
	} else if err != nil {
		return err
	}
	if err := a.checkLock(debs); err != nil {
		return err
	}
	if err := a.run(os.Stdout, with("--download-only")...); err != nil {
		return err
	}
	if !a.Lock.Replay {
		if err := a.writeKept(debs); err != nil {
			return fmt.Errorf("keep the packages: %w", err)
		}
	}
	a.rep.Lock.Started = true
	return a.run(os.Stdout, install...)
}

func (a aptRun) run(stdout *os.File, argv ...string) (err error) {
	if a.rep.ExitCode, err = runOne(argv, a.Env, a.Dir, stdout, nil); err == nil && a.rep.ExitCode != 0 {
		return errApt
	}
	return err
}

// capture returns the output of a command. It shows the output only if the command fails.
func (a aptRun) capture(argv ...string) (string, error) {
	f, err := os.CreateTemp(lendDir, "output")
	if err != nil {
		return "", err
	}
	defer f.Close()
	runErr := a.run(f, argv...)
	text, err := io.ReadAll(io.NewSectionReader(f, 0, lockfile.MaxBytes))
	if runErr != nil {
		fmt.Print(string(text))
		return "", runErr
	}
	return string(text), err
}

// configure pins the locked versions, and points apt at the kept packages.
func (a aptRun) configure() error {
	if a.Lock.Locked == nil {
		return nil
	}
	own, err := os.ReadFile("/etc/apt/preferences")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.WriteFile(aptPins, append(formatPins(a.Lock.Locked), own...), 0o644); err != nil {
		return err
	}
	config := aptConfig + `Dir::Etc::Preferences "` + aptPins + "\";\n"
	if a.Lock.Replay {
		config += replayConfig
		if err := extractKept(os.Stdin, keptDir); err != nil {
			return fmt.Errorf("unpack the kept packages: %w", err)
		}
		if err := redirectSources(); err != nil {
			return fmt.Errorf("read apt's sources: %w", err)
		}
	}
	return os.WriteFile(aptConf, []byte(config), 0o644)
}

// formatPins returns apt_preferences(5) for a lock. Priority 999 is the highest without downgrades.
func formatPins(in *lockfile.Install) (text []byte) {
	const pin = "Package: %s:any\nPin: %s\nPin-Priority: 999\n\n"
	for _, p := range in.Packages {
		text = fmt.Appendf(text, pin, p.Name, "version "+p.Version)
	}
	for _, word := range in.Words {
		name := packageName(word)
		if !slices.ContainsFunc(in.Packages, func(p lockfile.Package) bool { return p.Name == name }) {
			text = fmt.Appendf(text, pin, name, "release a=now") // it was installed already, and must not be upgraded
		}
	}
	return text
}

// webURL matches the start of a URL up to its host, and the character before it.
var webURL = regexp.MustCompile(`(^|[\s:\]])https?://([^/@\s]*@)?`)

// redirectSources copies the image's sources with other URLs. All options stay, such as Signed-By.
func redirectSources() error {
	parts, _ := filepath.Glob("/etc/apt/sources.list.d/*") // fails only for a bad pattern
	if err := os.Mkdir(lendDir+"/sources.list.d", 0o755); err != nil {
		return err
	}
	for _, name := range append(parts, "/etc/apt/sources.list") {
		if ext := filepath.Ext(name); ext != ".list" && ext != ".sources" {
			continue
		}
		text, err := os.ReadFile(name)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		text = webURL.ReplaceAll(text, []byte("${1}copy:"+keptDir+"/"))
		if err := os.WriteFile(lendDir+strings.TrimPrefix(name, "/etc/apt"), text, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// A debFile is a package that apt is about to install.
type debFile struct {
	lockfile.Package
	url  string
	file string // its name in aptDebs
}

// parseDownloads reads the output of apt-get --print-uris, and sorts the packages. Their lines are
// 'URL' NAME_VERSION_ARCH.deb SIZE SHA256:HASH.
func parseDownloads(text string) (debs []debFile, err error) {
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, "'") {
			continue
		}
		var d debFile
		f := strings.Fields(line)
		d.file = f[min(1, len(f)-1)]
		if len(f) == 4 {
			d.url = strings.Trim(f[0], "'")
			plain, err := url.PathUnescape(strings.TrimSuffix(d.file, ".deb"))
			if name := strings.Split(plain, "_"); err == nil && len(name) == 3 {
				d.Package = lockfile.Package{Name: name[0], Version: name[1], Arch: name[2], SHA256: strings.TrimPrefix(f[3], "SHA256:")}
			}
		}
		if !d.Valid() {
			return nil, fmt.Errorf("the archive gives no version or SHA-256 for %.200q", d.file)
		}
		debs = append(debs, d)
	}
	slices.SortFunc(debs, func(a, b debFile) int { return lockfile.Compare(a.Package, b.Package) })
	return debs, nil
}

// checkLock fails if apt has chosen another file for a locked package. The archive may supply more
// or fewer packages than the lock has, because an earlier RUN may have changed what is installed.
func (a aptRun) checkLock(debs []debFile) error {
	out, locked := a.rep.Lock, a.Lock.Locked
	for _, d := range debs {
		out.Packages = append(out.Packages, d.Package)
		if locked == nil {
			continue
		}
		switch i, ok := slices.BinarySearchFunc(locked.Packages, d.Package, lockfile.Compare); {
		case !ok:
		case locked.Packages[i].Version != d.Version:
			out.Dropped = append(out.Dropped, locked.Packages[i])
		case locked.Packages[i].SHA256 != d.SHA256:
			out.Changed = append(out.Changed, locked.Packages[i])
		}
	}
	if len(out.Dropped)+len(out.Changed) > 0 || a.Lock.Replay && !slices.Equal(out.Packages, locked.Packages) {
		fmt.Fprintln(os.Stderr, "E: the indexes give other packages than the lock lists")
		a.rep.ExitCode = aptFails
		return errApt
	}
	return nil
}

// writeKept writes keptName, with the indexes that apt has verified and the downloaded packages.
func (a aptRun) writeKept(debs []debFile) (err error) {
	targets, err := a.capture("apt-get", "indextargets", "--format", "$(IDENTIFIER) $(URI) $(FILENAME) $(METAKEY)")
	if err != nil {
		return err
	}
	w, err := createKept(filepath.Join(keptDir, keptName))
	if err != nil {
		return err
	}
	defer closeWith(w.close, &err)
	for line := range strings.Lines(targets) {
		if f := strings.Fields(line); len(f) == 4 && (f[0] == "Packages" || f[0] == "Sources") {
			if err := a.keepIndex(w, f[1], f[2], f[3]); err != nil {
				return err
			}
		}
	}
	for _, d := range debs {
		if err := w.addFile(d.url, filepath.Join(aptDebs, d.file)); err != nil {
			return err
		}
	}
	return nil
}

// keepIndex adds an index and the signed file that lists it under key.
func (a aptRun) keepIndex(w *keptWriter, address, file, key string) error {
	prefix := file[:max(0, strings.LastIndex(file, strings.ReplaceAll(key, "/", "_")))]
	for _, name := range []string{"InRelease", "Release", "Release.gpg"} {
		if err := w.addFile(strings.TrimSuffix(address, key)+name, prefix+name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	// apt may have compressed the index in its own way, but the signature covers the plain text.
	plain, err := os.CreateTemp(keptDir, "index")
	if err != nil {
		return err
	}
	if err := errors.Join(a.run(plain, aptHelper, "cat-file", file), plain.Close()); err != nil {
		return err
	}
	return errors.Join(w.addFile(address, plain.Name()), os.Remove(plain.Name()))
}

const aptFails = 100

// findPackages reports the packages that do not exist. apt-get would treat an unknown name as a
// pattern, or as a request to remove a package.
func findPackages(r *runRequest, rep *reply) (err error) {
	f, err := os.Create(lendDir + "/packages")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	rep.ExitCode, err = runOne([]string{"apt-cache", "pkgnames", "--all-names"}, r.Env, r.Dir, f, nil)
	if rep.ExitCode != 0 || err != nil {
		return err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	if rep.Missing, err = missingPackages(r.Packages, f); err != nil {
		return fmt.Errorf("read the names of packages: %w", err)
	}
	for _, i := range rep.Missing {
		rep.ExitCode = aptFails
		fmt.Fprintln(os.Stderr, "E: Unable to locate package", r.Packages[i])
	}
	return nil
}

// missingPackages returns the indexes of the packages that are not among the lines of names.
func missingPackages(packages []string, names io.Reader) ([]int, error) {
	known := map[string]bool{}
	for _, p := range packages {
		known[packageName(p)] = false
	}
	sc := bufio.NewScanner(names)
	for sc.Scan() {
		if _, ok := known[sc.Text()]; ok {
			known[sc.Text()] = true
		}
	}
	var out []int
	for i, p := range packages {
		if !known[packageName(p)] {
			out = append(out, i)
		}
	}
	return out, sc.Err()
}

// packageName strips the architecture, version or release from a word of INSTALL.
func packageName(word string) string {
	if i := strings.IndexAny(word, ":=/"); i >= 0 {
		return word[:i]
	}
	return word
}
