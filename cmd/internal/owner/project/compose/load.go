package compose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/compose-spec/compose-go/v2/cli"
	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/sirupsen/logrus"

	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/internal/textfile"
	"github.com/formthefog/formation/store/run"
)

// maxFileBytes bounds a compose file, an env file and a build secret.
const maxFileBytes = 1 << 20

// ErrNoFile means that no compose file was named or found.
var ErrNoFile = errors.New("no compose.yaml in this folder or above it")

// Options choose a project. Paths are relative to the working directory.
type Options struct {
	Files    []string // none: found as Docker finds them; "-" is Stdin
	Stdin    io.Reader
	Name     string
	Profiles []string
	EnvFiles []string // for interpolation; none: .env
	Environ  []string // "K=V"
	Services []string // empty: all services of the active profiles
	Public   []string // the services to make public
	Private  []string // the services that are no longer public
	Unset    []string // the variables that give up their stored values
	Prune    []string // the mounted paths that give up the files which this machine lacks
	Build    bool     // never pull an image in place of a missing Dockerfile
	Arch     string   // as GOARCH

	// IsCredential reports whether files of this name usually hold a credential.
	IsCredential func(name string) bool
	// Excluder returns a function that reports which paths of dir the user keeps out of packs.
	Excluder func(dir string) (func(rel string, isDir bool) bool, error)
}

// Load reads and translates a project. Mistakes in its files are findings, not errors.
func Load(ctx context.Context, o Options) (*Project, error) {
	return loadAndTranslate(ctx, o, (*translator).translateProject)
}

// LoadNames reads only Name and Declared, so it succeeds for a project that cannot run.
func LoadNames(ctx context.Context, o Options) (*Project, error) {
	p, err := loadAndTranslate(ctx, o, func(*translator) error { return nil })
	if err == nil && p.IsRefused() && p.IsIncomplete { // the names of services need no variable
		p.Findings = nil
		for _, name := range sortedKeys(p.loaded.raw) {
			p.DeclaredInstances = append(p.DeclaredInstances, run.ServiceInstance(p.Name, name))
		}
	}
	return p, err
}

var projectName = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,60}$`)

// ProjectLabel returns a project's name in the form that instance names use.
func ProjectLabel(name string) (string, error) {
	if !projectName.MatchString(name) {
		return "", fmt.Errorf("%.80q is not a valid project name; use -p with at most 61 lower-case letters, digits, - and _", name)
	}
	return strings.TrimRight(strings.ReplaceAll(name, "_", "-"), "-"), nil
}

func loadAndTranslate(ctx context.Context, o Options, translate func(*translator) error) (*Project, error) {
	t := &translator{options: o, sources: &sources{parsed: map[string][]document{}}, out: &Project{Services: []*Service{}, Findings: []Finding{}}}
	var err error
	t.warnings, err = captureWarnings(func() (err error) {
		t.details, err = t.readFiles()
		return err
	})
	if e, isLimit := errors.AsType[*limitError](err); isLimit {
		t.out.Findings = append(t.out.Findings, Finding{Refusal, e.file, e.line, "", e.text})
	} else if err != nil {
		return nil, err
	}
	if t.out.IsRefused() {
		return t.out, nil
	}
	t.raw, t.known = t.sources.readRawServices(), t.details.Environment.Clone()
	return t.parseAndTranslate(ctx, translate)
}

func (t *translator) parseAndTranslate(ctx context.Context, translate func(*translator) error) (*Project, error) {
	t.out.Folder, t.out.loaded = t.details.WorkingDir, *t
	t.ctx, t.details.Environment = ctx, t.details.Environment.Clone() // the loader adds the project's name
	warnings, err := captureWarnings(func() (err error) {
		t.project, err = t.parseProject(ctx, t.details)
		t.out.IsIncomplete = t.lacksVariables()
		if err != nil {
			t.out.Findings, t.out.DockerName = t.sources.explainError(err), t.details.Environment[consts.ComposeProjectName]
			t.out.Name, err = ProjectLabel(t.out.DockerName)
			t.out.IsIncomplete = t.out.IsIncomplete && err == nil
			return ctx.Err()
		}
		t.project.Environment.Merge(t.kept)
		t.sources.env = t.project.Environment
		if t.out.Name, err = ProjectLabel(t.project.Name); err != nil {
			return err
		}
		t.all, t.out.DockerName = t.project.AllServices(), t.project.Name
		t.out.Programs = describeServices(t.all)
		for _, name := range sortedKeys(t.all) {
			t.out.DeclaredInstances = append(t.out.DeclaredInstances, run.ServiceInstance(t.out.Name, name))
		}
		return translate(t)
	})
	if err != nil {
		return nil, err
	}
	for _, text := range slices.Concat(t.warnings, warnings) {
		t.out.Findings = append(t.out.Findings, t.sources.explainWarning(text))
	}
	t.out.Findings = sortFindings(t.out.Findings)
	return t.out, nil
}

func sortFindings(list []Finding) []Finding {
	slices.SortFunc(list, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.File, b.File), a.Line-b.Line, cmp.Compare(a.Key, b.Key), cmp.Compare(a.Text, b.Text))
	})
	return slices.Compact(list)
}

// readFiles finds and reads the compose files and the variables for their interpolation.
func (t *translator) readFiles() (d types.ConfigDetails, err error) {
	// The first .env may set COMPOSE_FILE; the second lies beside the file that was found.
	o, err := cli.NewProjectOptions(t.options.Files, cli.WithEnv(t.options.Environ),
		cli.WithEnvFiles(t.options.EnvFiles...), t.readDotEnv, cli.WithConfigFileEnv, cli.WithDefaultConfigPath,
		cli.WithEnvFiles(t.options.EnvFiles...), t.readDotEnv)
	if err != nil {
		return d, err
	}
	if len(o.ConfigPaths) == 0 {
		return d, ErrNoFile
	}
	if d.WorkingDir, err = o.GetWorkingDir(); err != nil {
		return d, err
	}
	d.Environment, t.sources.env = o.Environment, o.Environment
	for _, name := range o.ConfigPaths {
		var text string
		if name == "-" {
			text, err = decodeText(name, t.options.Stdin)
		} else if name, err = filepath.Abs(name); err == nil {
			text, err = readText(name)
		}
		if err != nil {
			return d, err
		}
		d.ConfigFiles = append(d.ConfigFiles, types.ConfigFile{Filename: name, Content: []byte(text)})
	}
	if err := withoutWarnings(func() error { return checkBudget(d) }); err != nil {
		return d, err
	}
	for _, f := range d.ConfigFiles {
		t.sources.addFile(f.Filename, d.WorkingDir, string(f.Content))
	}
	return d, nil
}

func (t *translator) readDotEnv(o *cli.ProjectOptions) error {
	values := types.Mapping{}
	for _, name := range o.EnvFiles {
		before := values.Clone()
		if err := readEnvFile(types.EnvFile{Path: name}, o.Environment, values); err != nil {
			return err
		}
		t.markPrivate(name)
		own := values.Clone()
		maps.DeleteFunc(own, func(name, value string) bool { was, had := before[name]; return had && was == value })
		t.dotEnvs = append(t.dotEnvs, checkout.EnvFile{Name: name, Values: own})
	}
	o.Environment.Merge(values)
	return nil
}

func (t *translator) parseProject(ctx context.Context, d types.ConfigDetails) (p *types.Project, err error) {
	defer func() { // compose-go asserts some types before it has validated them
		if r := recover(); r != nil {
			err = fmt.Errorf("a value has the wrong type (%v); check the indentation", r)
		}
	}()
	return loadChecked(ctx, d, func(o *loader.Options) {
		name := cmp.Or(t.options.Name, d.Environment[consts.ComposeProjectName])
		o.SetProjectName(cmp.Or(name, loader.NormalizeProjectName(filepath.Base(d.WorkingDir))), name != "")
		o.Interpolate.Substitute = t.substitute
		o.SkipResolveEnvironment, o.SkipResolveLabels = true, true
		if o.Profiles = t.options.Profiles; len(o.Profiles) == 0 {
			o.Profiles = strings.Fields(strings.ReplaceAll(d.Environment[consts.ComposeProfiles], ",", " "))
		}
	})
}

var errorLine = regexp.MustCompile(`line (\d+)`)

func readText(name string) (string, error) {
	f, err := os.Open(showPath(name))
	if err != nil {
		return "", err
	}
	defer f.Close()
	return decodeText(f.Name(), f)
}

func decodeText(name string, r io.Reader) (string, error) {
	raw, err := io.ReadAll(io.LimitReader(r, maxFileBytes+1))
	if err != nil {
		return "", err
	}
	if len(raw) > maxFileBytes {
		return "", limitErrorf(name, 1+bytes.Count(raw, []byte("\n")), "the file is larger than %d KiB", maxFileBytes>>10)
	}
	return textfile.Decode(raw), nil
}

func readFile(name string, limit int) ([]byte, error) {
	return bounded.ReadFile(showPath(name), limit)
}

func showPath(name string) string {
	if dir, err := os.Getwd(); err == nil {
		if rel, err := filepath.Rel(dir, name); err == nil && filepath.IsLocal(rel) {
			return rel
		}
	}
	return name
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// warningLog is a logrus formatter that collects messages and prints nothing.
type warningLog []string

func (w *warningLog) Format(e *logrus.Entry) ([]byte, error) {
	if !strings.Contains(e.Message, "`version` is obsolete") {
		*w = append(*w, e.Message)
	}
	return nil, nil
}

var logrusMu sync.Mutex

func captureWarnings(f func() error) ([]string, error) {
	logrusMu.Lock()
	defer logrusMu.Unlock()
	var log warningLog
	defer logrus.SetFormatter(logrus.StandardLogger().Formatter)
	logrus.SetFormatter(&log)
	err := f()
	return log, err
}

// withoutWarnings drops the warnings of f, which runs inside captureWarnings.
func withoutWarnings(f func() error) error {
	defer logrus.SetFormatter(logrus.StandardLogger().Formatter)
	logrus.SetFormatter(&warningLog{})
	return f()
}
