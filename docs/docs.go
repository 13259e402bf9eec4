// Package docs embeds the documents that formd serves.
package docs

import _ "embed"

// OpenAPI is the description of the HTTP API, served at /v1/openapi.yaml.
//
//go:embed openapi.yaml
var OpenAPI []byte
