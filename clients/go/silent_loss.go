package relet

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// silentLossSearch finds the values that encoding/json drops without an error, even with DisallowUnknownFields:
//
//   - The items of a list that do not fit into an array of fixed length.
//   - One of two keys, such as "id" and "ID", that fill the same field because their case is ignored.
type silentLossSearch struct {
	unchecked    map[string]bool
	fieldsByType map[reflect.Type][]argumentStructField
}

// argumentStructField is a field of a struct, or of a struct that is embedded in it, under its name in JSON.
type argumentStructField struct {
	name   string
	tagged bool
	// depth is the number of embedded structs on the way to the field.
	depth  int
	target reflect.Type
}

// within returns the path of the first part of value that would be lost in the type target, or "".
func (s silentLossSearch) within(value any, target reflect.Type, path string) string {
	for target.Kind() == reflect.Pointer {
		target = target.Elem()
	}
	switch members := value.(type) {
	case []any:
		if s.checks(target, path, reflect.Array, reflect.Slice) {
			return s.withinList(members, target, path)
		}
	case map[string]any:
		if s.checks(target, path, reflect.Struct, reflect.Map) {
			return s.withinObject(members, target, path)
		}
	}
	return ""
}

// checks reports whether the value at path must be checked, and is decoded by encoding/json as one of these kinds.
func (s silentLossSearch) checks(target reflect.Type, path string, kinds ...reflect.Kind) bool {
	return !s.unchecked[path] && slices.Contains(kinds, target.Kind()) &&
		!reflect.PointerTo(target).Implements(reflect.TypeFor[json.Unmarshaler]())
}

func (s silentLossSearch) withinList(items []any, target reflect.Type, path string) string {
	for index, item := range items {
		itemPath := fmt.Sprintf("%s[%d]", path, index)
		if target.Kind() == reflect.Array && index >= target.Len() {
			return itemPath
		}
		if found := s.within(item, target.Elem(), itemPath); found != "" {
			return found
		}
	}
	return ""
}

func (s silentLossSearch) withinObject(members map[string]any, target reflect.Type, path string) string {
	keyByField := map[string]string{}
	for _, key := range sortedArgumentKeys(members) {
		var memberType reflect.Type
		if target.Kind() == reflect.Map {
			memberType = target.Elem()
		} else if field, known := s.fieldFor(key, target); !known {
			continue // DisallowUnknownFields reports this key.
		} else if earlier, filled := keyByField[field.name]; filled {
			// Without a tag, the key in lower case is more likely the known one, and it is sorted last.
			if field.tagged && earlier == field.name {
				return argumentMemberPath(path, key)
			}
			return argumentMemberPath(path, earlier)
		} else {
			keyByField[field.name] = key
			memberType = field.target
		}
		if found := s.within(members[key], memberType, argumentMemberPath(path, key)); found != "" {
			return found
		}
	}
	return ""
}

// fieldFor returns the field that encoding/json fills for a key. It prefers a name with the same case.
func (s silentLossSearch) fieldFor(key string, target reflect.Type) (argumentStructField, bool) {
	fields, cached := s.fieldsByType[target]
	if !cached {
		fields = s.withoutHiddenFields(s.listFields(target, nil))
		s.fieldsByType[target] = fields
	}
	index := slices.IndexFunc(fields, func(field argumentStructField) bool { return field.name == key })
	if index < 0 {
		index = slices.IndexFunc(fields, func(field argumentStructField) bool { return strings.EqualFold(field.name, key) })
	}
	if index < 0 {
		return argumentStructField{}, false
	}
	return fields[index], true
}

// listFields returns the fields of a struct in their order. The struct is embedded in the structs outer.
func (s silentLossSearch) listFields(target reflect.Type, outer []reflect.Type) []argumentStructField {
	if slices.Contains(outer, target) {
		return nil
	}
	var fields []argumentStructField
	for index := range target.NumField() {
		field := target.Field(index)
		tag := field.Tag.Get("json")
		name, _, _ := strings.Cut(tag, ",")
		inner := field.Type
		if inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}
		embedsStruct := field.Anonymous && inner.Kind() == reflect.Struct
		if embedsStruct && tag != "-" && name == "" {
			fields = append(fields, s.listFields(inner, append(outer, target))...)
		} else if tag != "-" && (field.IsExported() || embedsStruct) {
			fields = append(fields, argumentStructField{cmp.Or(name, field.Name), name != "", len(outer), field.Type})
		}
	}
	return fields
}

// withoutHiddenFields resolves equal names as encoding/json does: the outermost field wins, and then a tagged one.
func (silentLossSearch) withoutHiddenFields(fields []argumentStructField) []argumentStructField {
	return slices.DeleteFunc(slices.Clone(fields), func(field argumentStructField) bool {
		return slices.ContainsFunc(fields, func(other argumentStructField) bool {
			wins := other.depth < field.depth || (other.depth == field.depth && other.tagged && !field.tagged)
			return other.name == field.name && wins
		})
	})
}
