package config

import (
	"errors"
	"fmt"
	"unicode/utf8"

	"lictor/internal/text/textfile"
)

// parse parses one source. format is "json" or "hcl". HCL includes JSON: many files that are
// called .hcl contain it. The result is nil if the source is empty.
func (p *problems) parse(name, format string, data []byte) (top *treeNode, err error) {
	err = textfile.Parse(name, data, func(text []byte) (err error) {
		top, err = p.parseText(name, format, text)
		return err
	})
	switch {
	case errors.Is(err, textfile.ErrEmpty):
		return nil, nil
	case top == nil:
		return nil, err
	case err != nil: // the text could be parsed, but it is not valid UTF-8
		p.faultf("reads such characters as "+string(utf8.RuneError), "%w", err)
	}
	p.resolveRepeated(schema(), top, "", format == "hcl")
	return top, nil
}

// parseText parses a text as HCL or as JSON. For HCL, it prefers the message of textfile.HCLMistake to that of the parser,
// which says only "syntax error". If a file should be JSON and is valid HCL, the error says so.
func (p *problems) parseText(name, format string, text []byte) (*treeNode, error) {
	isJSON := textfile.IsJSON(text)
	if format == "hcl" && !isJSON {
		top, err := parseHCL(name, text)
		switch m := textfile.HCLMistake(text); {
		case m == nil:
		// A key has no value, and the parser has accepted that. Consul starts with such a file, so this is only a fault,
		// unless the key is a security setting.
		case err == nil && m.LacksValue() && !isProtectingName(m.Key):
			p.faultf(runsWithout, "%w", m.In(name, "HCL"))
		default:
			return nil, m.In(name, "HCL")
		}
		return top, err
	}
	top, err := parseJSON(name, text)
	if isFile := name != LocalConfigVariable; err != nil && !isJSON && isFile {
		if _, hclErr := parseHCL(name, text); hclErr == nil {
			return nil, fmt.Errorf("%s: contains HCL, not JSON: rename the file to end in .hcl%s",
				name, p.flagAdvice(", or use -config-format=hcl"))
		}
	}
	return top, err
}
