package guestwire

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
)

func TestSecretDoesNotShowItself(t *testing.T) {
	s := Secret{Name: "DB", Value: []byte("hunter2")}
	var log bytes.Buffer
	slog.New(slog.NewTextHandler(&log, nil)).Info("x", "secret", s, "all", []Secret{s})
	held := struct{ S []Secret }{[]Secret{s}}
	text := log.String() + fmt.Sprint(s, held) + fmt.Sprintf("%v %+v %#v %s", held, held, held, s)
	if strings.Contains(text, "hunter2") || strings.Contains(text, "104 117") || strings.Contains(text, "0x68") {
		t.Errorf("shows itself: %s", text)
	}
}
