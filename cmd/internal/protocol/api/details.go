package api

import (
	"context"
	"net/http"
	"regexp"
	"strings"
)

// Detail is a reason that may quote an app. Claims have only Public, which ends in a tag.
type Detail struct {
	Public string `json:"public"`
	Text   string `json:"text"`
}

var detailTag = regexp.MustCompile(` \(detail [0-9a-f]{8}\)`)

// WithDetailTag returns the Public text of a Detail. tag has eight hexadecimal digits.
func WithDetailTag(sentence, tag string) string { return sentence + " (detail " + tag + ")" }

// HasDetailTag reports whether a text contains the Public text of a Detail.
func HasDetailTag(text string) bool {
	return strings.Contains(text, " (detail ") && detailTag.MatchString(text)
}

// Details returns those of an instance that the answering node has.
func (c *Client) Details(ctx context.Context, id string) ([]Detail, error) {
	return get[[]Detail](ctx, c, instancePath(id)+"/details")
}

func (s *server) handleDetails(r *http.Request) (any, error) {
	spec, err := s.findInstance(s.State.View(), r)
	if err != nil {
		return nil, err
	}
	if s.Details == nil {
		return []Detail{}, nil
	}
	return append([]Detail{}, s.Details(spec.ID)...), nil
}
