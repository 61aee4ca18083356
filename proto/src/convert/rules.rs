//! Macros for the conversions: `choices` for plain enums, `records` for structs, `oneofs` for enums with data, and `objects` for whole
//! objects.

/// Enums without data. With `default`, an unspecified number in a field of a message reads as the default of the model. On its own, as in
/// `Power::try_from`, it is always refused.
macro_rules! choices {
    ($([$default:ident])? $name:ident { $($model:ident $(= $wire:ident)?),* $(,)? }) => {
        impl From<model::$name> for v1::$name {
            fn from(value: model::$name) -> Self {
                match value { $(model::$name::$model => choices!(@wire v1::$name, $model $($wire)?),)* }
            }
        }

        impl TryFrom<v1::$name> for model::$name {
            type Error = Invalid;

            fn try_from(value: v1::$name) -> Result<Self, Invalid> {
                match value {
                    $(choices!(@wire v1::$name, $model $($wire)?) => Ok(Self::$model),)*
                    v1::$name::Unspecified => {
                        Err(refuse("is not set", concat!("one of", $(" ", stringify!($model)),*)))
                    }
                }
            }
        }

        impl Wire<i32> for model::$name {
            fn to_wire(self) -> i32 {
                v1::$name::from(self).into()
            }

            fn from_wire(number: i32) -> Result<Self, Invalid> {
                let named = v1::$name::try_from(number).map_err(|_| {
                    let problem = format!(concat!("{} is not a value of ", stringify!($name)), number);
                    refuse(problem, concat!("one of", $(" ", stringify!($model)),*))
                })?;
                $(if named == v1::$name::Unspecified {
                    return Ok(Self::$default());
                })?
                named.try_into()
            }
        }
    };
    (@wire v1::$name:ident, $model:ident) => { v1::$name::$model };
    (@wire v1::$name:ident, $model:ident $wire:ident) => { v1::$name::$wire };
}

/// Implements `Wire` for a message that has `From` and `TryFrom`: as an item of a list, and as an `Option` in a field.
macro_rules! message {
    ($([$default:ident])? $name:ident) => {
        impl Wire<v1::$name> for model::$name {
            fn to_wire(self) -> v1::$name {
                self.into()
            }

            fn from_wire(wire: v1::$name) -> Result<Self, Invalid> {
                wire.try_into()
            }
        }

        impl Wire<Option<v1::$name>> for model::$name {
            fn to_wire(self) -> Option<v1::$name> {
                Some(self.into())
            }

            fn from_wire(wire: Option<v1::$name>) -> Result<Self, Invalid> {
                $(if wire.is_none() {
                    return Ok(Self::$default());
                })?
                wire.ok_or_else(missing)?.try_into()
            }
        }
    };
}

/// Structs. `field as wire_field` is for different names, and `field or value` for a field with a default of its own. `; check` after the
/// fields is for conditions between them.
macro_rules! records {
    (@read $wire:expr, $field:ident) => { read($wire.$field, stringify!($field))? };
    (@read $wire:expr, $field:ident as $sent:ident) => { read($wire.$sent, stringify!($sent))? };
    (@read $wire:expr, $field:ident or $value:expr) => {
        read::<Option<_>, _>($wire.$field, stringify!($field))?.unwrap_or($value)
    };
    (@write $out:ident, $field:ident) => { $out.$field = Wire::to_wire($field) };
    (@write $out:ident, $field:ident as $sent:ident) => { $out.$sent = Wire::to_wire($field) };
    (@write $out:ident, $field:ident or $value:expr) => { $out.$field = Wire::to_wire(Some($field)) };
    ($([$default:ident])? $name:ident {
        $($field:ident $(as $sent:ident)? $(or $value:expr)?),* $(,)?
    } $(; $check:expr)?) => {
        impl From<model::$name> for v1::$name {
            // Destructures the value, so that a new field of the model does not compile until it is added here.
            #[allow(clippy::field_reassign_with_default)]
            fn from(value: model::$name) -> Self {
                let model::$name { $($field),* } = value;
                #[allow(unused_mut)]
                let mut out = Self::default();
                $(records!(@write out, $field $(as $sent)? $(or $value)?);)*
                out
            }
        }

        impl TryFrom<v1::$name> for model::$name {
            type Error = Invalid;

            #[allow(unused_variables)]
            fn try_from(wire: v1::$name) -> Result<Self, Invalid> {
                let value = Self { $($field: records!(@read wire, $field $(as $sent)? $(or $value)?)),* };
                $({
                    let check: fn(&Self) -> Result<(), Invalid> = $check;
                    check(&value)?;
                })?
                Ok(value)
            }
        }

        message!($([$default])? $name);
    };
}

/// Records that `build.rs` boxes.
macro_rules! boxed {
    ($($name:ident),*) => {$(
        impl Wire<Box<v1::$name>> for model::$name {
            fn to_wire(self) -> Box<v1::$name> {
                Box::new(self.to_wire())
            }

            fn from_wire(wire: Box<v1::$name>) -> Result<Self, Invalid> {
                Self::from_wire(*wire)
            }
        }
    )*};
}

/// Enums with data. With `default`, a missing message reads as that variant. A message without a known variant comes from a newer release,
/// and is refused. The forms are `Name "sent_name"` for no data, `(x)` for one value, and `{ a, b } as room::Message` for fields.
macro_rules! oneofs {
    (@write) => { v1::Unit {} };
    (@write ($value:ident)) => { Wire::to_wire($value) };
    (@write { $($field:ident),* } $room:ident $message:ident) => {
        v1::$room::$message { $($field: Wire::to_wire($field)),* }
    };
    (@read $name:ident $variant:ident $sent:literal $wire:ident) => {{
        let v1::Unit {} = $wire;
        model::$name::$variant {}
    }};
    (@read $name:ident $variant:ident $sent:literal $wire:ident ($value:ident)) => {
        model::$name::$variant { 0: read($wire, $sent)? }
    };
    (@read $name:ident $variant:ident $sent:literal $wire:ident { $($field:ident),* }) => {
        model::$name::$variant {
            $($field: read($wire.$field, stringify!($field)).map_err(|e| e.under($sent))?),*
        }
    };
    ($([$default:ident])? $name:ident in $room:ident {
        $($variant:ident $sent:literal $(($value:ident))? $({ $($field:ident),* } as $message:ident)?),* $(,)?
    }) => {
        impl From<model::$name> for v1::$name {
            fn from(value: model::$name) -> Self {
                let choice = match value {
                    $(model::$name::$variant { $(0: $value)? $($($field),*)? } => {
                        v1::$room::Choice::$variant(
                            oneofs!(@write $(($value))? $({ $($field),* } $room $message)?)
                        )
                    })*
                };
                Self { choice: Some(choice) }
            }
        }

        impl TryFrom<v1::$name> for model::$name {
            type Error = Invalid;

            fn try_from(wire: v1::$name) -> Result<Self, Invalid> {
                let Some(choice) = wire.choice else {
                    return Err(refuse("is not set", concat!("one of", $(" ", $sent),*)));
                };
                Ok(match choice {
                    $(v1::$room::Choice::$variant(wire) => {
                        oneofs!(@read $name $variant $sent wire $(($value))? $({ $($field),* })?)
                    })*
                })
            }
        }

        message!($([$default])? $name);
    };
}

/// Whole objects: `Object Spec Status check;`.
macro_rules! objects {
    ($($object:ident $spec:ident $status:ident $check:expr;)*) => {$(
        impl From<$object> for v1::$object {
            fn from(object: $object) -> Self {
                let Resource { metadata, spec, status } = object;
                Self { metadata: metadata.to_wire(), spec: spec.to_wire(), status: status.to_wire() }
            }
        }

        impl TryFrom<v1::$object> for $object {
            type Error = Invalid;

            fn try_from(wire: v1::$object) -> Result<Self, Invalid> {
                let metadata = Metadata::from_wire(wire.metadata).map_err(|e| e.under("metadata"))?;
                let spec: $spec = read(wire.spec, "spec")?;
                let status: $status = read(wire.status, "status")?;
                validate_labels(&metadata.labels)?;
                let check: fn(&$spec) -> Result<(), Invalid> = $check;
                check(&spec)?;
                Ok(Self { metadata, spec: spec.into(), status })
            }
        }

        impl Wire<v1::$object> for $object {
            fn to_wire(self) -> v1::$object {
                self.into()
            }

            // The path in a refusal does not begin with the kind, as in YAML.
            fn from_wire(wire: v1::$object) -> Result<Self, Invalid> {
                wire.try_into()
            }
        }
    )*};
}
