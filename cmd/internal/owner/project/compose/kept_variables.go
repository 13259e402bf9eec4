package compose

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/store/run"
)

// The swarm stores the results of interpolation. A variable that is not set here gets the value that
// explains those results (decision 44).

var (
	// plainKeys are the keys of a service whose values are no secrets.
	plainKeys = strings.Fields(`image platform pull_policy user working_dir restart ports expose volumes tmpfs shm_size env_file networks
		container_name hostname cpus mem_limit mem_reservation deploy scale stop_grace_period x-formation`)
	// machineVariables describe the machine, not the release.
	machineVariables = []string{"PWD", "HOME", "COMPOSE_PROJECT_NAME"}
)

const (
	secretsVersionVariable = "FORM_SECRETS_VERSION"
	// maxEnvFileNames bounds the bytes of one entry of inputs.EnvFiles, as a pack's root has at most 64 KiB.
	maxEnvFileNames = 2 << 10
)

// isGenerated reports whether a release adds a variable by itself.
func isGenerated(name string) bool {
	return name == secretsVersionVariable || run.IsHiddenArgument("${"+name)
}

// substitute interpolates a value of a compose file. An included file may have variables of its own.
func (t *translator) substitute(text string, local template.Mapping) (string, error) {
	return template.Substitute(text, func(name string) (string, bool) {
		if value, ok := local(name); ok {
			t.known[name] = value
			return value, true
		}
		return t.kept.Resolve(name)
	})
}

// lacksVariables reports whether the services refer to a variable that is not set.
func (t *translator) lacksVariables() bool {
	for _, r := range t.raw {
		for _, s := range r.settings {
			if slices.ContainsFunc(sortedKeys(s.listVariables()), t.isLacking) {
				return true
			}
		}
	}
	return false
}

func (t *translator) isLacking(name string) bool {
	_, known := t.known[name]
	return !known && !t.deleted[name] && !slices.Contains(t.options.Unset, name) && !slices.Contains(machineVariables, name)
}

// use is a setting that refers to a variable.
type use struct {
	setting
	stored storedService
	// dropsVariable is true if the service loses a variable, which the setting may replace.
	dropsVariable bool
}

// keepsOwnValue reports whether the setting only passes one variable on, and the service has stored its result.
func (u use) keepsOwnValue() bool {
	_, isStored := u.stored.variables[u.name]
	return isStored && u.key == "environment" && reference.FindString(u.text) == u.text && len(u.listVariables()) == 1
}

// completeVariables recovers the variables that this machine lacks, except those that the owner has deleted from a file.
func (t *translator) completeVariables() {
	known, environment := t.known, t.details.Environment
	t.recoverVariables()
	t.deleted = map[string]bool{}
	for _, f := range t.dotEnvs {
		t.rememberVariables(f)
		for name, value := range t.kept {
			if t.isDeleted(f, name, value) {
				t.deleted[name] = true
			}
		}
	}
	if len(t.deleted) > 0 {
		t.known, t.details.Environment = known, environment
		t.recoverVariables()
	}
}

func (t *translator) rememberVariables(f checkout.EnvFile) {
	if t.deployed.Checkout != nil {
		t.deployed.Checkout.AddVariables(f)
	}
}

func (t *translator) isDeleted(f checkout.EnvFile, name, value string) bool {
	return t.deployed.Checkout != nil && t.deployed.Checkout.HasDeleted(f, name, value)
}

// recoverVariables fills t.kept, and names in t.lost the variables whose stored values cannot be told.
func (t *translator) recoverVariables() {
	t.known, t.kept, t.lost = t.known.Clone(), types.Mapping{}, map[string]bool{}
	t.differs = map[string]bool{}
	uses := map[string][]use{}
	for _, service := range sortedKeys(t.raw) {
		r, stored := t.raw[service], t.stored[run.ServiceInstance(t.out.Name, service)]
		drops := len(r.envFiles) == 0 && slices.ContainsFunc(sortedKeys(stored.variables), func(name string) bool { return !r.defines(name) && !isGenerated(name) })
		for _, s := range r.settings {
			for name := range s.listVariables() {
				uses[name] = append(uses[name], use{s, stored, drops})
			}
		}
	}
	for before := -1; before < len(t.kept); { // one value may help to find another
		before = len(t.kept)
		for _, name := range sortedKeys(uses) {
			if !t.isLacking(name) {
				continue
			}
			values, hadValue := t.findValues(name, uses)
			if t.differs[name] = len(values) > 1; t.differs[name] && !slices.ContainsFunc(uses[name], func(u use) bool { return !u.keepsOwnValue() }) {
				values = values[:1] // recordVariables gives each service its own
			}
			t.lost[name] = len(values) > 1 || len(values) == 0 && hadValue
			if len(values) == 1 {
				t.kept[name], t.known[name] = values[0], values[0]
			}
		}
	}
	for name := range t.lost { // the default of a variable that has a value does not matter
		t.lost[name] = t.lost[name] && slices.ContainsFunc(uses[name], func(u use) bool {
			with, err1 := template.Substitute(u.text, t.known.Clone().Merge(types.Mapping{name: wordBreak}).Resolve)
			without, err2 := template.Substitute(u.text, t.known.Resolve)
			return with != without || err1 != nil || err2 != nil
		})
	}
	t.details.Environment = t.details.Environment.Clone()
	for name, value := range t.kept { // compose-go passes build arguments through without substitute
		if slices.ContainsFunc(uses[name], func(u use) bool { return u.key == "build" }) {
			t.details.Environment[name] = value
		}
	}
}

// findValues returns the different values that the stored services have for a variable. hadValue tells
// whether the release would lose something without one.
func (t *translator) findValues(name string, uses map[string][]use) (values []string, hadValue bool) {
	var ofOrphans []string
	for instance, s := range t.stored {
		same, wasSet := s.inputs.Set[name]
		value, ok := s.inputs.Plain[name]
		if !ok {
			value, ok = s.variables[same]
		}
		r := t.findRaw(instance)
		hadValue = hadValue || wasSet && r != nil
		if ok && r != nil {
			values = append(values, value)
		} else if ok {
			ofOrphans = append(ofOrphans, value)
		}
	}
	isRecorded, isExplained := len(values) > 0, false
	for _, u := range uses[name] {
		_, wasSet := u.stored.inputs.Set[name]
		result, ok := u.stored.findResult(u.setting)
		if slices.Contains(u.stored.inputs.Unset, name) {
			isExplained = true
			continue
		} else if !ok || isRecorded {
			hadValue = hadValue || !u.stored.hasInputs && u.listVariables()[name].DefaultValue == "" && u.dropsVariable
			continue
		}
		if same, _ := u.solve(result, t.known.Resolve, func(string) bool { return false }); same != nil && !wasSet {
			isExplained = true
		} else if value, ok := t.solveFor(name, u, result, uses); !ok {
			hadValue = hadValue || !u.stored.hasInputs || u.listVariables()[name].DefaultValue == ""
		} else if wasSet || value != u.listVariables()[name].DefaultValue {
			values = append(values, value)
		}
	}
	if len(values) == 0 && !isExplained {
		values = append(ofOrphans, t.findUnassigned(name)...)
	}
	slices.Sort(values)
	return slices.Compact(values), hadValue
}

func (t *translator) solveFor(name string, u use, result string, uses map[string][]use) (string, bool) {
	values, isUnique := u.solve(result, t.known.Resolve, func(other string) bool {
		return t.isLacking(other) && !slices.Contains(u.stored.inputs.Unset, other)
	})
	if values == nil { // a variable that is set here may have had another value
		values, isUnique = u.solve(result, t.known.Resolve, func(string) bool { return true })
	} else if !isUnique { // every solution will do if the variables appear nowhere else
		isUnique = !slices.ContainsFunc(sortedKeys(values), func(open string) bool {
			return slices.ContainsFunc(uses[open], func(o use) bool { return o.text != u.text })
		})
	}
	value, ok := values[name]
	return value, ok && isUnique
}

// findRaw returns nil for an instance whose service has left the file.
func (t *translator) findRaw(instance string) *rawService {
	for service, r := range t.raw {
		if run.ServiceInstance(t.out.Name, service) == instance {
			return r
		}
	}
	return nil
}

// findUnassigned returns the values of the stored variables of that name which no file here assigns.
func (t *translator) findUnassigned(name string) (values []string) {
	isMissing := func(file string) bool { _, err := os.Stat(file); return err != nil }
	for instance, s := range t.stored {
		r := t.findRaw(instance)
		if value, ok := s.variables[name]; ok && (r == nil || !r.defines(name) && (len(r.envFiles) == 0 || slices.ContainsFunc(r.envFiles, isMissing))) {
			values = append(values, value)
		}
	}
	return values
}

// recordVariables notes the variables of a service in its inputs, and reports those that this machine lacks.
func (t *translator) recordVariables(s *Service) {
	r, isSecret := t.raw[s.Name], map[string]bool{}
	if r == nil {
		return
	}
	s.inputs.Set, s.inputs.Plain = map[string]string{}, map[string]string{}
	for _, one := range r.settings {
		if value := s.config.Environment[one.name]; value != nil && *value != "" && one.key == "environment" && one.text == "${"+one.name+"}" {
			t.known[one.name] = *value // it may come from the .env of an included file
		}
		for name := range one.listVariables() {
			isSecret[name] = isSecret[name] || one.name != "" || !slices.Contains(plainKeys, one.key)
		}
	}
	for _, name := range sortedKeys(isSecret) {
		value, isSet := t.known[name]
		if t.deleted[name] {
			t.addFinding(Note, s.key(), "the variable %s loses its stored value, because it was deleted from its file", name)
		}
		if _, ok := t.kept[name]; ok {
			t.addFinding(Note, s.key(), "the variable %s is not set here, and keeps its stored value; to drop that, add --unset %[1]s", name)
			for _, one := range r.settings {
				if _, refers := one.listVariables()[name]; refers && t.differs[name] {
					value = s.stored.variables[one.name]
					s.variables[one.name] = value
				}
			}
		}
		switch {
		case slices.Contains(machineVariables, name):
		case t.lost[name] && s.stored.isSealed:
			t.out.NeedsOwner = true
			t.addFinding(Refusal, s.key(), "the variable %s is not set here, and this key cannot read its stored value; set it, or use the owner's key", name)
		case t.lost[name] && t.differs[name]:
			t.addFinding(Refusal, s.key(),
				"the variable %s is not set here, and the services have different values for it; choose one in .env (form secret get shows them)", name)
		case t.lost[name]:
			t.addFinding(Refusal, s.key(),
				"the variable %s is not set here, and the deployed settings do not tell its value; set it in .env (form secret get shows them), or add --unset %[1]s", name)
		case !isSet:
			s.inputs.Unset = append(s.inputs.Unset, name)
		case !isSecret[name]:
			s.inputs.Plain[name] = value
		default:
			s.inputs.Set[name] = ""
			for _, one := range r.settings {
				_, refers := one.listVariables()[name]
				isWholeValue := refers && reference.FindString(one.text) == one.text
				if isWholeValue && one.key == "environment" && s.variables[one.name] == value {
					s.inputs.Set[name] = one.name
				}
			}
		}
	}
}

// readEnvFiles sets the variables of a service's env files, and keeps the stored ones that they lack.
func (t *translator) readEnvFiles(s *Service, known types.Mapping) {
	s.inputs.EnvFiles = map[string][]string{}
	isMissing, read := map[string]bool{}, map[string]checkout.EnvFile{}
	for _, f := range s.config.EnvFiles {
		at, file, values := s.key("env_file").item(filepath.Base(f.Path)), t.nameFile(f.Path), types.Mapping{}
		err := readEnvFile(f, known.Clone().Merge(s.variables), values)
		maps.Copy(s.variables, values)
		read[file] = checkout.EnvFile{Name: file, Values: values}
		t.rememberVariables(read[file])
		s.inputs.EnvFiles[file] = append([]string{}, sortedKeys(values)...)
		if isMissing[file] = errors.Is(err, fs.ErrNotExist); isMissing[file] {
			t.out.IsIncomplete = true
			if !t.keepEnvFile(s, f, read[file], true) && bool(f.Required) {
				t.addFinding(Refusal, at, "%s does not exist; create it, or set required: false", showPath(f.Path))
			}
		} else if err != nil {
			t.addFinding(Refusal, at, "%v", err)
		}
	}
	for _, f := range s.config.EnvFiles {
		if file := t.nameFile(f.Path); !isMissing[file] {
			t.keepEnvFile(s, f, read[file], false)
		}
	}
	maps.DeleteFunc(s.inputs.EnvFiles, func(_ string, names []string) bool { return len(strings.Join(names, `","`)) > maxEnvFileNames })
}

// keepEnvFile adds the stored variables that came from a file. It reports whether the file's content is known.
func (t *translator) keepEnvFile(s *Service, f types.EnvFile, now checkout.EnvFile, isMissing bool) bool {
	file, from := t.nameFile(f.Path), s.stored
	names, isRecorded := from.inputs.EnvFiles[file]
	for _, instance := range sortedKeys(t.stored) { // a new service may share the file
		other, r := t.stored[instance], t.findRaw(instance)
		theirs, ok := other.inputs.EnvFiles[file]
		isOnlyFile := ok && len(other.inputs.EnvFiles) == 1
		if isOnlyFile && !isRecorded && isMissing && (r == nil || !slices.ContainsFunc(theirs, r.defines)) {
			from, names, isRecorded = other, theirs, true
		}
	}
	if !isRecorded {
		names = slices.DeleteFunc(sortedKeys(from.variables), func(name string) bool {
			_, isOwn := s.config.Environment[name]
			value, isSet := s.variables[name]
			return isOwn || isSet && value == from.variables[name] || isGenerated(name) ||
				slices.ContainsFunc(slices.Collect(maps.Values(from.inputs.EnvFiles)), func(theirs []string) bool { return slices.Contains(theirs, name) })
		})
	}
	var kept []string
	for _, name := range names {
		value, isStored := from.variables[name]
		_, isOwn := s.config.Environment[name]
		if _, isSet := s.variables[name]; !isStored || slices.Contains(t.options.Unset, name) || !isMissing && (isSet || isOwn) {
			continue
		}
		if t.isDeleted(now, name, value) {
			t.addFinding(Note, s.key("env_file").item(filepath.Base(f.Path)), "the variable %s is removed, because it was deleted from %s", name, showPath(f.Path))
			continue
		}
		s.variables[name], kept = value, append(kept, name)
	}
	if len(kept) > 0 {
		s.inputs.EnvFiles[file] = slices.Sorted(slices.Values(slices.Concat(s.inputs.EnvFiles[file], kept)))
		t.addFinding(Note, s.key("env_file").item(filepath.Base(f.Path)),
			"these variables are not in %s here, and keep their stored values: %s; to drop one, add --unset %s",
			showPath(f.Path), strings.Join(kept, ", "), kept[0])
	}
	return !from.isSealed && (isRecorded || len(kept) > 0)
}

// checkUnset fails for a name of Options.Unset that would stay, or that nothing has.
func (t *translator) checkUnset() error {
	for _, name := range t.options.Unset {
		isUsed := t.stored == nil // only Inherit can tell
		_, isSet := t.known[name]
		for _, s := range t.out.Services {
			_, wasSet := s.stored.variables[name]
			isUsed = isUsed || wasSet || slices.Contains(s.inputs.Unset, name)
			for _, names := range s.inputs.EnvFiles {
				isSet = isSet || slices.Contains(names, name)
			}
		}
		if isSet {
			return fmt.Errorf("--unset: %s is set on this machine; remove it from the environment and from the env files first", name)
		} else if !isUsed {
			t.addFinding(Refusal, key{"services"}, "--unset: no selected service has the variable %s; form secret ls lists those of an instance", name)
		}
	}
	return nil
}
