package secretstore

import (
	"net/url"
	"slices"
	"strings"
)

// shortestMasked keeps values such as "true" and "5432" from garbling every message.
const shortestMasked = 6

// MaskSecrets hides the secrets in a program's output before it enters a status, which every
// member can read. It finds each line of a value, and the password of a URL.
func (v *Store) MaskSecrets(output string) string {
	v.mu.Lock()
	defer v.mu.Unlock()
	var words []string
	add := func(value string) {
		for line := range strings.Lines(value) {
			line = strings.TrimSpace(line)
			words = append(words, line)
			if u, err := url.Parse(line); err == nil {
				password, _ := u.User.Password()
				words = append(words, password)
			}
		}
	}
	for _, s := range v.secrets {
		add(string(s.Value))
	}
	for _, entry := range v.bundled {
		_, value, _ := strings.Cut(entry, "=")
		add(value)
	}
	slices.SortFunc(words, func(a, b string) int { return len(b) - len(a) }) // one may contain another
	for _, word := range words {
		if len(word) >= shortestMasked {
			output = strings.ReplaceAll(output, word, "***")
		}
	}
	return output
}
