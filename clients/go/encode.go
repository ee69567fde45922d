package relet

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"unicode/utf8"
)

// marshalExactly is json.Marshal, except that it refuses a string with invalid UTF-8 instead of changing it.
func marshalExactly(value any) ([]byte, error) {
	encoded, err := json.Marshal(value)
	// json.Marshal writes U+FFFD for an invalid byte. Valid text may contain it too, so only the value can tell.
	suspect := bytes.Contains(encoded, []byte(`\ufffd`)) || bytes.Contains(encoded, []byte("\ufffd"))
	if suspect && hasInvalidString(reflect.ValueOf(value), map[any]bool{}) {
		return nil, errors.New("a string is not valid UTF-8; convert it, for example with strings.ToValidUTF8")
	}
	return encoded, err
}

// hasInvalidString searches the parts of a value that json.Marshal reads. It skips types that encode themselves.
func hasInvalidString(value reflect.Value, seenPointers map[any]bool) bool {
	if !value.IsValid() || encodesItself(value) {
		return false
	}
	var parts []reflect.Value
	switch value.Kind() {
	case reflect.String:
		return !utf8.ValidString(value.String())
	case reflect.Interface:
		parts = append(parts, value.Elem())
	case reflect.Pointer:
		// A field that json.Marshal ignores, such as a shadowed one, may form a cycle.
		if key := [2]any{value.Type(), value.Pointer()}; !seenPointers[key] {
			seenPointers[key] = true
			parts = append(parts, value.Elem())
		}
	case reflect.Slice, reflect.Array:
		for index := range value.Len() {
			parts = append(parts, value.Index(index))
		}
	case reflect.Map:
		for entry := value.MapRange(); entry.Next(); {
			parts = append(parts, entry.Key(), entry.Value())
		}
	case reflect.Struct:
		for index := range value.NumField() {
			if field := value.Type().Field(index); (field.IsExported() || field.Anonymous) && field.Tag.Get("json") != "-" {
				parts = append(parts, value.Field(index))
			}
		}
	}
	return slices.ContainsFunc(parts, func(part reflect.Value) bool { return hasInvalidString(part, seenPointers) })
}

func encodesItself(value reflect.Value) bool {
	if value.CanAddr() {
		value = value.Addr()
	}
	return value.Type().Implements(reflect.TypeFor[json.Marshaler]()) ||
		value.Type().Implements(reflect.TypeFor[encoding.TextMarshaler]())
}
