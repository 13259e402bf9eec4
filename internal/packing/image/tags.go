package image

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/distribution/reference"
)

// ChoiceError is an ErrInvalid: a file or a layout has several images, or none with the wanted tag.
type ChoiceError struct {
	Tags   []string // the choices, as the file spells them
	wanted string
	images int
}

func (e *ChoiceError) Error() string {
	tags := cmp.Or(strings.Join(e.Tags, ", "), "untagged")
	if e.wanted != "" {
		return fmt.Sprintf("it has no image with the tag %.200q, only %.300q", e.wanted, tags)
	}
	return fmt.Sprintf("it contains %d images (%.300q)", e.images, tags)
}

// Unwrap makes the error an ErrInvalid.
func (e *ChoiceError) Unwrap() error { return ErrInvalid }

// chooseTagged returns the images that have the wanted tag, or all if it is "", and their tags.
func chooseTagged[T any](images []T, wanted string, tagsOf func(T) []string) (chosen []T, tags []string, err error) {
	var all []string
	for _, img := range images {
		own := slices.DeleteFunc(tagsOf(img), func(tag string) bool { return tag == "" })
		all = append(all, own...)
		if wanted == "" {
			chosen, tags = images, all
		} else if i := slices.IndexFunc(own, func(tag string) bool { return matchesTag(tag, wanted) }); i >= 0 {
			chosen, tags = append(chosen, img), append(tags, own[i])
		}
	}
	if wanted != "" && len(chosen) == 0 {
		return nil, nil, &ChoiceError{Tags: all, wanted: wanted}
	}
	return chosen, tags, nil
}

// isBareTag tells a tag such as "latest" from a whole name.
func isBareTag(tag string) bool { return !strings.ContainsAny(tag, ":/") }

// matchesTag accepts 1, web:1 and docker.io/library/web:1 for the saved name web:1.
func matchesTag(saved, wanted string) bool {
	if isBareTag(saved) || isBareTag(wanted) {
		return strings.HasSuffix(":"+saved, ":"+wanted)
	}
	a, errA := reference.ParseDockerRef(saved)
	b, errB := reference.ParseDockerRef(wanted)
	return saved == wanted || errA == nil && errB == nil && a.String() == b.String()
}
