package tmpfiles

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/coreos/go-systemd/v22/unit"
)

// unitFolders are in order of precedence, for units of the same name.
var unitFolders = []string{"etc/systemd/system", "run/systemd/system", "usr/local/lib/systemd/system", "usr/lib/systemd/system", "lib/systemd/system"}

// maxUnits limits the total size in bytes of the units and their drop-ins.
const maxUnits = 4 << 20

type service struct {
	name    string
	file    string
	dropIns map[string]string // name → path
}

type unitReader struct {
	machine Specifiers
	left    int // remaining bytes of maxUnits
	items   []Item
	bad     []error
}

// loadUnits returns the folders that systemd would create for RuntimeDirectory= (systemd.exec(5)).
func loadUnits(root string, machine Specifiers) ([]Item, []error) {
	services, bad := findServices(root)
	r := unitReader{machine: machine, left: maxUnits, bad: bad}
	for _, s := range services {
		if r.left < 0 {
			r.bad = append(r.bad, fmt.Errorf("the units of services are larger than %d MiB: %s and all later ones are left out", maxUnits>>20, s.name))
			break
		}
		r.addService(s)
	}
	return r.items, r.bad
}

// findServices returns the services sorted by name. An alias's drop-ins apply to its target.
func findServices(root string) (list []*service, bad []error) {
	units, links, dropIns := map[string]*service{}, map[string]string{}, map[string]map[string]string{}
	for _, dir := range unitFolders {
		entries, err := os.ReadDir(filepath.Join(root, dir))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			bad = append(bad, err)
		}
		for _, e := range entries {
			name, file := e.Name(), filepath.Join(root, dir, e.Name())
			if of, ok := strings.CutSuffix(name, ".d"); ok && strings.HasSuffix(of, ".service") {
				if dropIns[of] == nil {
					dropIns[of] = map[string]string{}
				}
				bad = append(bad, findFiles(file, ".conf", dropIns[of])...)
			}
			if !strings.HasSuffix(name, ".service") || units[name] != nil {
				continue
			}
			units[name] = &service{name: name, file: file, dropIns: map[string]string{}}
			if to, err := os.Readlink(file); err == nil && path.Base(to) != name {
				links[name] = path.Base(to)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(units)) {
		s := units[name]
		if of := units[links[name]]; of != nil {
			s = of
		} else {
			list = append(list, s)
		}
		for name, file := range dropIns[name] {
			if _, ok := s.dropIns[name]; !ok {
				s.dropIns[name] = file
			}
		}
	}
	return list, bad
}

// addService adds a service's items. It skips a masked unit: an empty file or a link to /dev/null.
func (r *unitReader) addService(s *service) {
	text := r.readCounted(s.file)
	if text == "" {
		return
	}
	texts := []string{text}
	for _, name := range slices.Sorted(maps.Keys(s.dropIns)) {
		texts = append(texts, r.readCounted(s.dropIns[name]))
	}
	if !slices.ContainsFunc(texts, func(t string) bool { return strings.Contains(t, "RuntimeDirectory") }) {
		return
	}
	items, bad := parseService(s.name, texts, r.machine)
	r.items, r.bad = append(r.items, items...), append(r.bad, bad...)
}

func (r *unitReader) readCounted(name string) string {
	text, err := readFile(name)
	if err != nil {
		r.bad = append(r.bad, err)
	}
	r.left -= len(text)
	return text
}

// parseService returns the folders in /run that a service requests, and its errors. texts are the
// unit and then its drop-ins, in the order in which they apply.
func parseService(name string, texts []string, machine Specifiers) (items []Item, bad []error) {
	var dirs []string // lines of words
	set := map[string]string{}
	for _, text := range texts {
		options, err := unit.DeserializeOptions(strings.NewReader(text))
		if err != nil {
			bad = append(bad, fmt.Errorf("%s: %w; the rest of the file is left out", name, err))
		}
		for _, o := range options {
			value := strings.TrimSpace(strings.ReplaceAll(o.Value, "\\\n", " "))
			switch {
			case o.Section != "Service":
			case o.Name != "RuntimeDirectory":
				set[o.Name] = value
			case value == "":
				dirs = nil
			default:
				dirs = append(dirs, value)
			}
		}
	}
	names, template := unitSpecifiers(name, machine)
	fail := func(err error) {
		if !template { // a template applies only to its instances, and there are none
			bad = append(bad, fmt.Errorf("%s: %w", name, err))
		}
	}
	like := Item{Kind: Dir, Source: name, LoginGroup: true}
	var err error
	if like.User, like.Group, like.Mode, err = serviceOwner(set, names); err != nil {
		fail(err)
		return nil, bad
	}
	for _, line := range dirs {
		for line != "" && len(items) < maxItems {
			var word string
			if word, line, err = cutWord(line); err == nil {
				word, err = expandSpecifiers(word, names)
			}
			if err != nil {
				fail(fmt.Errorf("RuntimeDirectory: %w", err))
				break
			}
			found, err := runtimeDirectory(like, word)
			if err != nil {
				fail(err)
			}
			items = append(items, found...)
		}
	}
	return items, bad
}

// serviceOwner returns the owner and mode of a service's folders. With DynamicUser= they belong to
// root, because that account exists only while systemd runs the service.
func serviceOwner(set map[string]string, names Specifiers) (user, group string, mode *fs.FileMode, err error) {
	if !slices.Contains([]string{"1", "yes", "y", "true", "t", "on"}, strings.ToLower(set["DynamicUser"])) {
		user, err = expandSpecifiers(set["User"], names)
		if err == nil {
			group, err = expandSpecifiers(set["Group"], names)
		}
	}
	if err != nil {
		return "", "", nil, err
	}
	if mode, err = parseMode(set["RuntimeDirectoryMode"]); err != nil {
		return "", "", nil, fmt.Errorf("RuntimeDirectoryMode: %w", err)
	}
	return user, group, cmp.Or(mode, new(fs.FileMode(0o755))), nil
}

// runtimeDirectory parses NAME or NAME:LINK, relative to /run.
func runtimeDirectory(like Item, word string) ([]Item, error) {
	parts := strings.Split(word, ":")
	for i, p := range parts[:min(len(parts), 2)] {
		if i == 1 && p == "" {
			parts = parts[:1]
			break
		}
		if p == "" || path.Clean("/"+p) != "/"+strings.TrimSuffix(p, "/") || strings.Contains(p, "\x00") {
			return nil, fmt.Errorf("RuntimeDirectory: %q is not a folder below /run", p)
		}
	}
	like.Path = path.Join("/run", parts[0])
	if !isVolatile(like.Path) {
		return nil, nil
	}
	out := []Item{like}
	if len(parts) > 1 {
		if link := path.Join("/run", parts[1]); isVolatile(link) {
			out = append(out, Item{Kind: Link, Path: link, Target: like.Path, Source: like.Source})
		}
	}
	return out, nil
}

// unitSpecifiers adds the specifiers for a unit's name. For a template, the instance is unknown.
func unitSpecifiers(name string, machine Specifiers) (s Specifiers, template bool) {
	s = Specifiers{}
	maps.Copy(s, machine)
	plain := strings.TrimSuffix(name, ".service")
	prefix, instance, instantiated := strings.Cut(plain, "@")
	s['p'], s['P'] = prefix, prefix
	if instantiated && instance == "" {
		return s, true
	}
	s['n'], s['N'], s['i'], s['I'] = name, plain, instance, instance
	return s, false
}
