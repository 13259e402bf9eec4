package dockerfile

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
	"github.com/moby/buildkit/frontend/dockerfile/shell"

	"github.com/formthefog/formation/fogvm/build/image"
)

const (
	// maxExpanded bounds the bytes that references to variables stand for, together with the environment of each RUN.
	maxExpanded = 8 << 20
	// maxAssignments bounds the variables that a file sets. The front end's work grows with the square of their number.
	maxAssignments = 2000
)

// variables are the ARG and ENV of a stage.
type variables map[string]string

func (v variables) Get(name string) (string, bool) { value, ok := v[name]; return value, ok }
func (v variables) Keys() []string                 { return slices.Sorted(maps.Keys(v)) }

// budget follows the variables of a Dockerfile, and measures each word before it is expanded. The front end has no
// limit, and cannot be interrupted.
type budget struct {
	lex                   *shell.Lex
	args                  map[string]string
	image                 *image.Image // stands for every image that FROM names; may be nil
	global, current       variables
	stages                map[string]variables
	expanded, assignments int
}

// checkBudget returns an *Error if a file's variables are beyond the budget, with these build arguments and on this
// image. Both may be nil.
func checkBudget(name string, file *parser.Result, args map[string]string, on *image.Image) error {
	b := budget{lex: shell.NewLex(file.EscapeToken), args: args, image: on, global: variables{}, stages: map[string]variables{}}
	b.current = b.global
	for _, n := range file.AST.Children {
		b.follow(n)
		switch {
		case b.expanded > maxExpanded:
			return &Error{name, n.StartLine, fmt.Errorf("the file's variables expand to more than %d MiB; put large values into files", maxExpanded>>20)}
		case b.assignments > maxAssignments:
			return &Error{name, n.StartLine, fmt.Errorf("the file sets more than %d variables", maxAssignments)}
		}
	}
	return nil
}

// follow measures an instruction, and applies it to the variables. The front end reports its mistakes.
func (b *budget) follow(n *parser.Node) {
	instruction, _ := instructions.ParseInstruction(n)
	switch c := instruction.(type) {
	case *instructions.Stage:
		b.beginStage(c)
	case *instructions.OnbuildCommand:
		b.followTrigger(c.Expression)
	case *instructions.EnvCommand:
		set := variables{} // the values of one ENV do not see each other
		for _, pair := range c.Env {
			b.assignments++
			set[b.expand(pair.Key, b.current)] = b.expand(pair.Value, b.current)
		}
		maps.Copy(b.current, set)
	case *instructions.ArgCommand:
		for _, arg := range c.Args {
			b.followArg(arg)
		}
	case *instructions.RunCommand:
		for name, value := range b.current { // any order: a sum
			b.expanded += len(name) + len(value)
		}
		b.measureText(n)
	default:
		b.measureText(n)
	}
}

func (b *budget) measureText(n *parser.Node) {
	b.expanded += measure(n.Original, b.current)
	for _, doc := range n.Heredocs {
		if doc.Expand {
			b.expanded += measure(doc.Content, b.current)
		}
	}
}

func (b *budget) followArg(arg instructions.KeyValuePairOptional) {
	b.assignments++
	if value, isGiven := b.args[arg.Key]; isGiven {
		b.current[arg.Key] = value
	} else if arg.Value != nil {
		b.current[arg.Key] = b.expand(*arg.Value, b.current)
	} else if value, isGlobal := b.global[arg.Key]; isGlobal {
		b.current[arg.Key] = value
		b.expanded += len(value)
	}
}

func (b *budget) followTrigger(text string) {
	if parsed, err := parser.Parse(strings.NewReader(text)); err == nil && len(parsed.AST.Children) > 0 {
		if n := parsed.AST.Children[0]; !strings.EqualFold(n.Value, "from") && !strings.EqualFold(n.Value, "onbuild") {
			b.follow(n)
		}
	}
}

func (b *budget) beginStage(s *instructions.Stage) {
	b.expand(s.Platform, b.global)
	parent, isStage := b.stages[strings.ToLower(b.expand(s.BaseName, b.global))]
	b.current = variables{}
	maps.Copy(b.current, parent)
	if s.Name != "" {
		b.stages[s.Name] = b.current
	}
	if isStage || b.image == nil {
		return
	}
	for _, entry := range b.image.Config.Env {
		name, value, _ := strings.Cut(entry, "=")
		b.current[name] = value
	}
	for _, trigger := range b.image.Config.OnBuild {
		b.followTrigger(trigger)
	}
}

// expand returns "" for a word that is beyond the budget or malformed.
func (b *budget) expand(word string, v variables) string {
	if b.expanded += measure(word, v); b.expanded > maxExpanded {
		return ""
	}
	value, _, _ := b.lex.ProcessWord(word, v)
	return value
}

// token matches the start of a reference, an escaped character, the end of a reference, or a quote.
var token = regexp.MustCompile(`\$(\{?)([\pL\pN_]+)(//)?|\\[}'"]|[}'"]`)

// measure returns the most bytes that the references in text can stand for, or some number above maxExpanded.
// ${NAME//PATTERN/TEXT} may repeat its text once for each byte of the value.
func measure(text string, v variables) (size int) {
	if !strings.Contains(text, "$") {
		return 0
	}
	repeats, end := []int{1}, 0 // for each open brace, how often the text inside it may appear
	isQuoted := false           // inside a replacement
	for _, m := range token.FindAllStringSubmatchIndex(text, -1) {
		times := repeats[len(repeats)-1]
		if len(repeats) > 1 {
			size += times * (m[1] - end)
		}
		end = m[1]
		switch text[m[0]] {
		case '$':
			value := v[text[m[4]:m[5]]]
			size += times * len(value)
			if hasBrace, replacesAll := m[3] > m[2], m[6] >= 0; hasBrace && replacesAll {
				repeats = append(repeats, min(times*(len(value)+1), maxExpanded+1))
			} else if hasBrace {
				repeats = append(repeats, times)
			}
		case '}':
			if len(repeats) > 1 && !isQuoted {
				repeats = repeats[:len(repeats)-1]
			}
		case '\'', '"':
			isQuoted = times > 1 && !isQuoted
		}
		if size > maxExpanded {
			break
		}
	}
	return size
}
