package compose

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/types"
)

// The budget of one env file.
const (
	maxEnvEntries  = 5000    // lines that are neither empty nor comments, and references to variables
	maxEnvExpanded = 1 << 20 // bytes that the references stand for
)

// readEnvFile adds a file's variables to values. References see env first. A file beyond its budget gives a *limitError.
func readEnvFile(f types.EnvFile, env, values types.Mapping) error {
	text, err := readText(f.Path)
	if err != nil {
		return err
	}
	if _, err := countEnvEntries(f.Path, text); err != nil {
		return err
	}
	switch f.Format {
	case "":
		return expandEnvFile(f.Path, text, env, values)
	case "raw":
		for line := range strings.SplitSeq(text, "\n") {
			name, value, set := strings.Cut(strings.TrimLeft(line, " \t"), "=")
			if !set {
				value, set = env[name]
			}
			if set && !strings.HasPrefix(name, "#") {
				values[name] = value
			}
		}
		return nil
	}
	return fmt.Errorf("the format %q is unknown; use raw, or none", f.Format)
}

// countEnvEntries refuses a file that would take long to parse.
func countEnvEntries(file, text string) (entries int, err error) {
	number, rescanned := 0, 0
	for line := range strings.Lines(text) {
		number++
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		if entries += 1 + strings.Count(line, "$"); entries > maxEnvEntries {
			return 0, limitErrorf(file, number, "the file has more than %d lines and references to variables; put large values into files", maxEnvEntries)
		}
		if rescanned += measureRescans(line); rescanned > maxRescanned {
			return 0, limitErrorf(file, number, tooManyDefaults)
		}
	}
	return entries, nil
}

func expandEnvFile(file, text string, env, values types.Mapping) error {
	var expanded int
	var last string          // the variable whose value has exceeded the budget
	uses := map[string]int{} // until then
	err := dotenv.ParseWithFormat(strings.NewReader(text), "", values, func(name string) (string, bool) {
		value, ok := env[name]
		if !ok {
			value, ok = values[name]
		}
		if expanded <= maxEnvExpanded {
			expanded, last = expanded+len(value), name
			uses[name]++
		}
		if expanded > maxEnvExpanded {
			return "", true
		}
		return value, ok
	}, "")
	if expanded > maxEnvExpanded {
		return limitErrorf(file, findUse(text, last, uses[last]),
			"the file's variables expand to more than %d KiB; refer to large values less often", maxEnvExpanded>>10)
	}
	if err != nil {
		place := showPath(file) // the parser's own message may quote a secret
		if m := errorLine.FindStringSubmatch(err.Error()); m != nil {
			place += ":" + m[1]
		}
		return fmt.Errorf("%s: expected NAME=value, with closed quotes and every required ${VARIABLE} set", place)
	}
	return nil
}

// findUse returns the line of the nth reference to a variable.
func findUse(text, name string, nth int) int {
	found := regexp.MustCompile(`\$\{?`+regexp.QuoteMeta(name)+`\b`).FindAllStringIndex(text, nth)
	if len(found) == 0 {
		return 1
	}
	return 1 + strings.Count(text[:found[len(found)-1][0]], "\n")
}
