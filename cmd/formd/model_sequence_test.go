package main_test

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// The kits. Two have the owner's key, and ci has a key that may only deploy.
const laptop, desktop, ci = "laptop", "desktop", "ci"

var kitNames = []string{laptop, desktop, ci}

// command is written as "laptop ship web 3", which may be followed by "killed 12", "apart" or "cut".
type command struct {
	kit, verb, app string
	n              int // the value that it sets; no two commands of a sequence have the same
	killedAfter    int // how many messages form sends after it has connected; 0 means all
	// distance, if not empty, sends the second command of a step to another node.
	distance string
}

// Nodes that are apart hear of each other late. If they are cut off, they give up waiting for each other.
const apart, cut = "apart", "cut"

var delays = map[string]time.Duration{apart: 100 * time.Millisecond, cut: 2100 * time.Millisecond}

// step has commands that run at once. " & " separates them, and "; " separates steps.
type step []command

type sequence []step

func (s step) has(verb string) bool {
	return slices.ContainsFunc(s, func(c command) bool { return c.verb == verb })
}

func (c command) isForbidden() bool {
	return c.kit == ci && !verbs[c.verb].is(delegable|mayNeedOwner|event)
}

func (c command) fits(w world) bool {
	if c.app == proxy && (c.kit == ci || !verbs[c.verb].is(forProxy)) || c.kit == ci && verbs[c.verb].is(needsOwner) {
		return false
	}
	if fits := verbs[c.verb].fits; fits != nil {
		return fits(w, w.apps[c.app], c.app)
	}
	return w.apps[c.app].exists()
}

func (c command) String() string {
	text := fmt.Sprintf("%s %s %s %d", c.kit, c.verb, c.app, c.n)
	if c.killedAfter > 0 {
		text += fmt.Sprint(" killed ", c.killedAfter)
	} else if c.distance != "" {
		text += " " + c.distance
	}
	return text
}

func (s step) String() string     { return join(s, " & ") }
func (s sequence) String() string { return join(s, "; ") }

func join[T fmt.Stringer](list []T, separator string) string {
	var texts []string
	for _, item := range list {
		texts = append(texts, item.String())
	}
	return strings.Join(texts, separator)
}

var commandSyntax = regexp.MustCompile(`^\s*(\S+) (\S+) (\S+) ([1-9]\d?)(?: killed (\d{1,4})| (apart|cut))?\s*$`)

func parseSequence(text string) (all sequence, err error) {
	for part := range strings.SplitSeq(text, ";") {
		var s step
		for one := range strings.SplitSeq(part, "&") {
			m := commandSyntax.FindStringSubmatch(one)
			if m == nil || !slices.Contains(kitNames, m[1]) || verbs[m[2]].run == nil || !slices.Contains(appNames, m[3]) || number(m[4]) > maxNumber {
				return nil, fmt.Errorf("%q is not a command such as %q", one, "laptop ship web 3")
			}
			s = append(s, command{m[1], m[2], m[3], number(m[4]), number(m[5]), m[6]})
		}
		all = append(all, s)
		if len(s) > 2 {
			return nil, fmt.Errorf("%q has more than two commands", part)
		}
	}
	return all, nil
}

// number returns 0 for a text that is not a number.
func number(text string) int {
	n, _ := strconv.Atoi(text)
	return n
}

const sequenceLength = 10

// generate returns the sequence of a seed. It stays with web and its clone, with the blog, or with one project, so that verbs cross.
func generate(seed uint64) (all sequence) {
	rng := rand.New(rand.NewPCG(seed, 0))
	apps := []string{web, web, twin}
	if share := rng.Float64(); share < 0.08 {
		apps = []string{proxy}
	} else if share < 0.25 {
		apps = []string{shop}
	} else if share < 0.4 {
		apps = []string{wiki}
	} else if share < 0.7 {
		apps = []string{blog}
	}
	var weighted []string
	for _, name := range slices.Sorted(maps.Keys(verbs)) {
		weighted = append(weighted, slices.Repeat([]string{name}, verbs[name].weight)...)
	}
	pick := func(list ...string) string { return list[rng.IntN(len(list))] }
	w, n := newWorld(), 0
	draw := func(isWanted func(command) bool) command {
		for n++; ; {
			c := command{kit: pick(laptop, laptop, desktop, desktop, ci), verb: pick(weighted...), app: pick(apps...), n: n}
			if c.fits(w) && isWanted(c) && (!c.isForbidden() || rng.IntN(8) == 0) {
				return c
			}
		}
	}
	for range sequenceLength {
		c := draw(func(c command) bool { return n > 1 || verbs[c.verb].is(releases) && c.kit != ci })
		s := step{c}
		switch v := verbs[c.verb]; {
		case v.is(concurrent) && w.apps[c.app].exists() && rng.IntN(5) == 0:
			s = append(s, draw(func(o command) bool { return verbs[o.verb].is(concurrent) && o.kit != c.kit && o.app == c.app }))
			s[1].distance = pick(apart, "", cut, apart)
		case !v.is(event|checksMidway) && n > 1 && rng.IntN(5) == 0:
			s[0].killedAfter = int(2 * math.Pow(50, rng.Float64())) // short commands send 10 messages, long ones over 100
		}
		for _, c := range s {
			w = w.after(c)
		}
		all = append(all, s)
	}
	return all
}

// shrink simplifies a failing sequence for as long as it keeps failing.
func shrink(s sequence, fails func(sequence) bool) sequence {
	for before := ""; before != s.String(); {
		before = s.String()
		for i := len(s) - 1; i >= 0; i-- {
			for _, simpler := range s[i].simplifications() {
				if next := slices.Concat(s[:i], simpler, s[i+1:]); len(next) > 0 && fails(next) {
					s = next
					break
				}
			}
		}
	}
	return s
}

// simplifications returns what could replace a step, the simplest first.
func (s step) simplifications() []sequence {
	list := []sequence{nil}
	if len(s) > 1 {
		return append(list, sequence{s[:1]}, sequence{s[1:]}, sequence{s[:1], s[1:]})
	}
	whole, local := s[0], s[0]
	whole.killedAfter, whole.distance, local.kit = 0, "", laptop
	for _, c := range []command{whole, local} {
		if c != s[0] {
			list = append(list, sequence{{c}})
		}
	}
	return list
}

func TestSequencesCanBeReplayedAndUseEveryVerb(t *testing.T) {
	unused := maps.Clone(verbs)
	for seed := uint64(0); seed < 200 || len(unused) > 0 && seed < 2000; seed++ { // some verbs need a rare one before them
		s := generate(seed)
		if again, err := parseSequence(generate(seed).String()); err != nil || !slices.EqualFunc(s, again, slices.Equal) {
			t.Fatalf("%v is replayed as %v: %v", s, again, err)
		}
		for _, c := range slices.Concat(s...) {
			delete(unused, c.verb)
		}
	}
	for name := range unused {
		t.Errorf("no sequence has %s", name)
	}
}

func TestShrinkKeepsOnlyWhatAFailureNeeds(t *testing.T) {
	s, err := parseSequence("desktop ship web 1 killed 9; ci job web 2; laptop domain web 3 & ci update web 4; laptop move web 5")
	if err != nil {
		t.Fatal(err)
	}
	needed := regexp.MustCompile(`ship.*ci update`)
	got := shrink(s, func(s sequence) bool { return needed.MatchString(s.String()) }).String()
	if want := "laptop ship web 1; ci update web 4"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
