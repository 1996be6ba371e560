//! The fuzz target `api_response`.
#![no_main]

jetwake_fuzz::target!(checks::formats::api_response, structured::api_response; json);
