// Package nodelog makes formd's log. It adds the names of nodes and instances to their IDs, and counts a warning
// that repeats instead of writing it each time.
package nodelog

import (
	"io"
	"log/slog"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
)

// New returns a log with the configured level and format.
func New(c config.Config, w io.Writer) *slog.Logger {
	level := map[string]slog.Level{
		"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "error": slog.LevelError,
	}[c.LogLevel]
	options := &slog.HandlerOptions{Level: level, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == "reason" && a.Value.Kind() == slog.KindString { // p2p logs a peer's refusal verbatim
			a.Value = slog.StringValue(phrase.Refusal(a.Value.String()))
		}
		return a
	}}
	var h slog.Handler = slog.NewTextHandler(w, options)
	if c.LogFormat == "json" {
		h = slog.NewJSONHandler(w, options)
	}
	return slog.New(dedupHandler{Handler: h, repeats: NewRepeatLimiter(time.Now)})
}
