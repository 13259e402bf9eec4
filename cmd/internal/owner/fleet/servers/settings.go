package servers

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2/unstable"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/spell"
	"github.com/formthefog/formation/internal/textfile"
)

const (
	settingsFile = "/etc/formd/formd.toml"
	ticketFile   = "-/etc/formd/ticket" // the hyphen makes it optional
)

// settings are a node's wanted settings, and the keys that the file must state.
type settings struct {
	config.Config
	keys []string
}

func (s *settings) state(keys ...string) {
	s.keys = lists.Unique(append(s.keys, keys...))
}

// applySettings applies words of the form KEY=VALUE. The values of a list replace the present ones, and an
// empty value empties it.
func applySettings(present config.Config, words []string) (settings, error) {
	s := settings{Config: present}
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	config.BindFlags(flags, &s.Config)
	for _, word := range words {
		key, value, hasValue := strings.Cut(word, "=")
		f := flags.Lookup(key)
		switch {
		case !hasValue:
			return s, usererr.Errorf(api.ExitUsage, "--set %.40q has no value", key).Hint("write KEY=VALUE, as in --set region=eu-west")
		case key == "join" || key == "join-file" || key == "network":
			return s, usererr.Errorf(api.ExitUsage, "--set %s: the node joins the kit's network", key).Hint("to use a ticket that you were given: --join-file FILE")
		case f == nil:
			var keys []string
			flags.VisitAll(func(f *pflag.Flag) { keys = append(keys, f.Name) })
			e := usererr.Errorf(api.ExitUsage, "--set: formd has no setting %.40q", key)
			if near := spell.Nearest(key, keys); near != "" {
				e.Hint("did you mean %s?", near)
			}
			return s, e.Hint("docs/formd.toml explains every setting")
		}
		var err error
		if list, isList := f.Value.(pflag.SliceValue); isList && value == "" {
			err = list.Replace(nil)
		} else {
			err = f.Value.Set(value)
		}
		if err != nil {
			return s, usererr.Errorf(api.ExitUsage, "--set %s: %.80q is not a valid %s", key, value, strings.ToLower(f.Value.Type())).Hint("%s: %s", key, f.Usage)
		}
		s.state(key)
	}
	if slices.Contains(s.keys, "data") && !strings.HasPrefix(s.Data, "/") {
		return s, usererr.Errorf(api.ExitUsage, "--set data: %q does not begin with /", s.Data)
	}
	return s, nil
}

func (s settings) check() error {
	if err := s.Validate(); err != nil {
		return usererr.Errorf(api.ExitUsage, "the node's settings would be invalid: %w", err).
			Hint("correct them with --set KEY=VALUE; docs/formd.toml explains every setting")
	}
	return nil
}

// edit returns the text of a settings file with the values of s.keys. Comments and all other lines stay. It
// returns text itself if that states those values already.
func (s settings) edit(text string) (string, error) {
	present, err := config.Parse([]byte(text), serverDefaults())
	if err != nil {
		return "", err
	}
	had, hadErr := config.Encode(present)
	wanted, err := config.Encode(s.Config)
	if err = errors.Join(err, hadErr); err != nil {
		return "", err
	}
	edited, err := textfile.Read([]byte(text))
	if err != nil {
		return "", err
	}
	isChanged := false
	for _, key := range s.keys {
		line := statementOf(string(wanted), key)
		start, end := findStatement(edited, key)
		switch {
		case start < 0 && edited != "" && !strings.HasSuffix(edited, "\n"):
			edited += "\n" + line + "\n"
		case start < 0:
			edited += line + "\n"
		case line != statementOf(string(had), key):
			edited = edited[:start] + line + edited[end:]
		default:
			continue
		}
		isChanged = true
	}
	if !isChanged {
		return text, nil
	}
	if _, err := config.Parse([]byte(edited), serverDefaults()); err != nil {
		return "", fmt.Errorf("%s cannot be edited: %w", settingsFile, err)
	}
	return edited, nil
}

// findStatement returns where a TOML text sets a key, or -1.
func findStatement(text, key string) (start, end int) {
	var p unstable.Parser
	for p.Reset([]byte(text)); p.NextExpression() && p.Expression().Kind == unstable.KeyValue; {
		e := p.Expression()
		if name := e.Key(); name.Next() && strings.EqualFold(string(name.Node().Data), key) {
			return int(e.Raw.Offset), int(e.Raw.Offset + e.Raw.Length)
		}
	}
	return -1, -1
}

func statementOf(text, key string) string {
	if start, end := findStatement(text, key); start >= 0 {
		return text[start:end]
	}
	return ""
}
