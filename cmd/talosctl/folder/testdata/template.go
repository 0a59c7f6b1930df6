// Renders the templates in its argument with text/template. The result of an invalid one is null.
package main

import (
	"encoding/json"
	"os"
	"strings"
	"text/template"
)

func main() {
	var input struct {
		Data      any
		Templates []string
	}
	if err := json.Unmarshal([]byte(os.Args[1]), &input); err != nil {
		panic(err)
	}
	results := map[string]any{}
	for _, source := range input.Templates {
		var text strings.Builder
		results[source] = nil
		parsed, err := template.New("").Option("missingkey=error").Parse(source)
		if err == nil && parsed.Execute(&text, input.Data) == nil {
			results[source] = text.String()
		}
	}
	json.NewEncoder(os.Stdout).Encode(results)
}
