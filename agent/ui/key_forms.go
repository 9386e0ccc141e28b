package ui

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// This file has the forms that create, save and delete keys. A form never overwrites a change that the visitor has not seen.

// changeKey writes or deletes a key. It uses check-and-set, so it changes nothing if the key has changed since the page was rendered.
//
// The form of a folder creates a key in that folder, or deletes the whole folder. If a write fails, the error carries the form with the
// visitor's text.
func (u *UI) changeKey(v *visit, key string) (string, error) {
	form := v.r.PostForm
	if form.Has("folder") && strings.HasSuffix(key, "/") {
		return u.deleteFolder(v, key, form.Get("index"))
	}
	value, err := submittedValue(form, key)
	if err != nil {
		return "", err
	}
	if form.Has("delete") {
		return u.deleteKey(v, value)
	}
	if err := checkNewName(form, key, value); err != nil {
		return "", err
	}
	if !form.Has("anyway") {
		if err := checkJSON(v, value); err != nil {
			return "", err
		}
	}
	return u.saveKey(v, value)
}

// submittedValue returns the key and the value that a form has sent. pageKey is the key or the folder whose page has the form. The form
// of a folder has the field "name", which is appended to the folder.
func submittedValue(form url.Values, pageKey string) (*keyValue, error) {
	value := &keyValue{Key: pageKey + form.Get("name"), Text: form.Get("value"), CRLF: form.Get("crlf") != "", Unsaved: true}
	var indexErr, flagsErr error
	value.Index, indexErr = strconv.ParseUint(form.Get("index"), 10, 64)
	value.Flags, flagsErr = strconv.ParseUint(cmp.Or(form.Get("flags"), "0"), 10, 64)
	if errors.Join(indexErr, flagsErr) != nil {
		return nil, failure{http.StatusBadRequest, "The form is incomplete."}
	}
	if !value.CRLF {
		value.Text = strings.ReplaceAll(value.Text, "\r\n", "\n") // browsers always send CR LF
	}
	return value, nil
}

// checkNewName returns a formError if the form of a folder has no name, or a name that was probably pasted with a space around it.
func checkNewName(form url.Values, folder string, value *keyValue) error {
	name := form.Get("name")
	p := &keysPage{Folder: folder, Parents: parents(folder), Typed: &keyValue{Key: name, Text: value.Text}}
	isBlank := func(r rune) bool {
		return unicode.IsSpace(r) || isInvisible(r) && !unicode.Is(unicode.Variation_Selector, r)
	}
	isPadded := func(part string) bool { return strings.TrimFunc(part, isBlank) != part }
	switch {
	case value.Key == "":
		return formError{failure{http.StatusBadRequest, "Enter a key name. A name that ends in a slash creates a folder."}, p}
	case slices.ContainsFunc(strings.Split(name, "/"), isPadded) && !form.Has("padded"):
		p.Padded = true
		return formError{failure{http.StatusUnprocessableEntity, fmt.Sprintf("Nothing was created. The name %.200q has a space or an "+
			"invisible character at its start or end, or next to a slash. Remove it, or create the key with this name.", name)}, p}
	}
	return nil
}

// deleteKey deletes a key if it still has value.Index, and returns the URL of its folder.
func (u *UI) deleteKey(v *visit, value *keyValue) (string, error) {
	query := url.Values{"cas": {strconv.FormatUint(value.Index, 10)}}
	var applied bool
	if err := v.call(http.MethodDelete, keyPath+value.Key, query, "", &applied); err != nil {
		return "", err
	}
	if !applied {
		return "", u.deleteConflict(v, value.Key)
	}
	v.confirm("Deleted", "key "+value.Key)
	folder := value.Key[:strings.LastIndexByte(value.Key, '/')+1]
	return u.pageURL("keys", folder, v.dc), nil
}

// saveKey writes a key if it still has value.Index, and returns the URL of the page with the value, or of a new folder.
func (u *UI) saveKey(v *visit, value *keyValue) (string, error) {
	query := url.Values{"cas": {strconv.FormatUint(value.Index, 10)}, "flags": {strconv.FormatUint(value.Flags, 10)}}
	var applied bool
	if err := v.call(http.MethodPut, keyPath+value.Key, query, value.Text, &applied); err != nil {
		return "", formError{err, keyPage(value)}
	}
	if !applied {
		return "", u.saveConflict(v, value)
	}
	if isNewFolder := value.Index == 0 && value.Text == "" && strings.HasSuffix(value.Key, "/"); isNewFolder {
		v.confirm("Created", "folder "+value.Key)
		return u.pageURL("keys", value.Key, v.dc), nil
	}
	v.confirm(savedOrCreated(value.Index == 0), "key "+value.Key)
	return u.valueURL(value.Key, v.dc), nil
}

// valueURL returns the URL of the page with a key's value: see isValue.
func (u *UI) valueURL(key, dc string) string {
	if strings.HasSuffix(key, "/") {
		return u.pageURL("keys", key, dc, "value")
	}
	return u.pageURL("keys", key, dc)
}

// deleteConflict returns the error for a key that has changed since the visitor saw it, with its current value.
func (u *UI) deleteConflict(v *visit, key string) error {
	conflict := failure{http.StatusConflict, fmt.Sprintf("Someone else changed %q in the meantime. It was not deleted.", key)}
	current, err := u.value(v, key)
	if err != nil {
		return conflict
	}
	return formError{conflict, keyPage(current)}
}

// saveConflict returns the error for a key that has changed since its form was rendered. The error's page shows both
// values. Saving that page overwrites only the version that the page shows.
func (u *UI) saveConflict(v *visit, submitted *keyValue) error {
	p := keyPage(submitted)
	current, err := u.value(v, submitted.Key)
	var text string
	switch {
	case err != nil:
		text = "Someone else changed %q in the meantime, and the new value cannot be read. Nothing was written. Your value is below."
	case current.Index == 0:
		text = "Someone else deleted %q in the meantime. Nothing was written. Your value is below: save it again to create the key."
		submitted.Index = 0
	default:
		text = "Someone else changed %q in the meantime. Nothing was written. " +
			"Both values are below: save again to overwrite the stored value."
		if submitted.Index == 0 { // the visitor wanted to create the key
			text = "The key %q already exists. Nothing was written. Both values are below: save again to overwrite the stored value."
		}
		p.Other = current
		submitted.Index, submitted.Flags = current.Index, current.Flags
	}
	return formError{failure{http.StatusConflict, fmt.Sprintf(text, submitted.Key)}, p}
}
