// Package httppanics contains panics in HTTP handlers. It is separate from package panics so that
// the guest agent, which uses memory in every VM, need not link net/http.
package httppanics

import (
	"net/http"

	"github.com/formthefog/formation/internal/panics"
)

// Contain wraps h and recovers its panics. If h has not started its response, fail writes one.
// Otherwise the connection is aborted, so that the client does not mistake a partial response for a
// complete one. A panic with http.ErrAbortHandler, which requests that abort, is passed on.
func Contain(h http.Handler, fail func(w http.ResponseWriter, err error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		a := &trackingWriter{ResponseWriter: w}
		defer func() {
			p := recover()
			if p == nil {
				return
			}
			if p == http.ErrAbortHandler {
				panic(p)
			}
			err := panics.Report(panics.HTTP, p)
			if a.begun {
				panic(http.ErrAbortHandler)
			}
			defer panics.Contain(panics.HTTP, nil)
			fail(w, err)
		}()
		h.ServeHTTP(a, r)
	})
}

// trackingWriter records whether the response has started.
type trackingWriter struct {
	http.ResponseWriter
	begun bool
}

func (a *trackingWriter) WriteHeader(code int) {
	a.begun = a.begun || code >= http.StatusOK
	a.ResponseWriter.WriteHeader(code)
}

func (a *trackingWriter) Write(p []byte) (int, error) {
	a.begun = true
	return a.ResponseWriter.Write(p)
}

// Unwrap lets http.ResponseController reach the underlying writer.
func (a *trackingWriter) Unwrap() http.ResponseWriter { return a.ResponseWriter }
