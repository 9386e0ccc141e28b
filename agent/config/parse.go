package config

import (
	"errors"
	"fmt"
	"unicode/utf8"

	"lictor/textfile"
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
	case err != nil: // it has the right form, but is not in UTF-8
		p.faultf("%w; the agent reads such characters as %c", err, utf8.RuneError)
	}
	p.settleRepeated(schema(), top, "", format == "hcl")
	return top, nil
}

func (p *problems) parseText(name, format string, text []byte) (*treeNode, error) {
	isJSON := textfile.IsJSON(text)
	if format == "hcl" && !isJSON {
		top, err := parseHCL(name, text)
		switch m := textfile.HCLMistake(text); {
		case m == nil:
		case err == nil && m.LacksValue(): // Consul starts with such a file
			p.faultf("%w; the agent runs without it", m.In(name, "HCL"))
		default:
			return nil, m.In(name, "HCL")
		}
		return top, err
	}
	top, err := parseJSON(name, text)
	if err != nil && !isJSON {
		if _, asHCL := parseHCL(name, text); asHCL == nil {
			return nil, fmt.Errorf("%s: contains HCL, not JSON: let the name of the file end in .hcl%s", name, p.flagAdvice(", or set the flag -config-format=hcl"))
		}
	}
	return top, err
}
