package formfile

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// FromKind is what the text of a FROM says about its origin.
type FromKind int

// The kinds of FROM.
const (
	FromBase     FromKind = iota // DefaultFrom or a CID
	FromName                     // a base if one has this name, else an image of a registry
	FromRegistry                 // an image of a registry, and never a base
	FromPath                     // a Dockerfile, an image file or an OCI layout, relative to the context
	FromScratch                  // an image without files
)

var imageReference = regexp.MustCompile(`^(([A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9a-fA-F:]+\])(:[0-9]+)?/)?` +
	`[a-z0-9]+(([._/]|__|-+)[a-z0-9]+)*(:\w[\w.-]{0,127})?(@sha256:[0-9a-f]{64})?$`)

// maxFromBytes leaves room for a name, a tag and a digest.
const maxFromBytes = 460

// KindOfFrom classifies the argument of a FROM.
func KindOfFrom(from string) FromKind {
	switch {
	case from == DefaultFrom || cidText.MatchString(from):
		return FromBase
	case from == "scratch":
		return FromScratch
	case strings.HasPrefix(from, "./") || strings.HasPrefix(from, "../") || path.IsAbs(from):
		return FromPath
	case IsContainerImage(from) || strings.ContainsAny(from, "/@"):
		return FromRegistry
	}
	return FromName
}

// IsDockerfileName says whether a file is named as Dockerfiles are: Dockerfile,
// Dockerfile.prod, web.dockerfile, Containerfile.
func IsDockerfileName(name string) bool {
	words := strings.FieldsFunc(strings.ToLower(path.Base(name)), func(r rune) bool { return strings.ContainsRune(".-_", r) })
	return (slices.Contains(words, "dockerfile") || slices.Contains(words, "containerfile")) &&
		!slices.Contains(words, "formfile") && !slices.Contains(words, "dockerignore") && !IsArchiveName(name)
}

// IsArchiveName says whether a file is named as saved images are.
func IsArchiveName(name string) bool {
	return slices.ContainsFunc([]string{".tar", ".tgz", ".tar.gz", ".tar.zst", ".tar.xz", ".tar.bz2", ".oci"}, func(ending string) bool {
		return strings.HasSuffix(strings.ToLower(name), ending)
	})
}

func (p *parser) parseFrom(in *instr) {
	if words := strings.Fields(in.rest()); len(words) == 3 && strings.EqualFold(words[1], "AS") {
		p.errorf(in.start(), "a Formfile has no stages").hint("keep the stages in a Dockerfile, and write FROM ./Dockerfile")
		return
	}
	w, ok := p.one(in)
	if !ok {
		return
	}
	pos := in.pos(w.off)
	isPath := KindOfFrom(w.text) == FromPath
	switch clean := path.Clean(w.text); {
	case len(w.text) > maxFromBytes:
		p.errorf(pos, "FROM is longer than %d bytes", maxFromBytes)
	case strings.ContainsFunc(w.text, unicode.IsControl):
		p.errorf(pos, "FROM %s has a control character", show(w.text))
	case isPath && (path.IsAbs(clean) || clean == ".." || strings.HasPrefix(clean, "../")):
		p.errorf(pos, "FROM %s is outside the context", show(w.text)).hint("move the file below the directory that is built")
	case !isPath && (IsDockerfileName(w.text) && !imageReference.MatchString(w.text) || IsArchiveName(w.text) && !strings.Contains(w.text, ":")):
		p.errorf(pos, "FROM %s: the path of a file begins with ./", show(w.text)).hint("FROM ./%s", w.text)
	case !isPath && !imageReference.MatchString(w.text):
		p.errorf(pos, "FROM %s is not a base, a CID, an image or a path", show(w.text)).hint("FROM debian:12")
	default:
		p.file.From, p.file.FromPos = w.text, pos
	}
}

// findFrom is the file's FROM, wherever it stands. Its errors are left to the main pass.
func findFrom(lines []line) string {
	scout := newParser("")
	for _, l := range lines {
		if len(l.text) > 4 && strings.EqualFold(l.text[:4], "FROM") && blank(l.text[4:]) > 0 {
			scout.instruction(&l)
			break
		}
	}
	return scout.file.From
}
